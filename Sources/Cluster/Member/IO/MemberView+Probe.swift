// Probes members directly instead of through their agents.

import AgentProtocol
import Inventory
import Linux
import Operations
import Primitives
import Protobuf
import Rules

extension [String: MemberView] {
    /// Opens a connection to each member, and closes it again.
    package static func observe(_ hosts: [Inventory.Host], _ credentials: TLSCredentials, isDetailed: Bool = false) async -> Self {
        let clients = hosts.map { MemberClient(host: $0, address: $0.address, credentials: credentials) }
        let probed = await clients.concurrentMap { ($0.host.name, MemberView(await $0.probe(isDetailed: isDetailed))) }
        var views = Self(probed) { first, _ in first }
        // Reports are not simultaneous, and a busy cluster is hundreds of entries further by the second one. A member is behind only if
        // it still has not applied the longest log half a second later.
        let (longest, end) = (views.longestLog, Clock.monotonic() + 500_000_000)
        let behind = clients.filter { views[$0.host.name]?.isHealthy == true && views.lag(of: $0.host.name) ?? 0 > MemberView.lagMax }
        let indexes = await behind.concurrentMap { client in
            var index: UInt64 = 0
            repeat {
                try? await Task.sleep(for: .milliseconds(50))  // cancellation only shortens the pause
                index = Swift.max(index, await client.probe(isDetailed: false).appliedIndex)
            } while index < longest && Clock.monotonic() < end
            return index
        }
        for (client, index) in zip(behind, indexes) where index > views[client.host.name]?.facts?.appliedIndex ?? .max {
            views[client.host.name]?.facts?.appliedIndex = index
        }
        return views
    }
}
