// Fetches the agents' unauthenticated HTTP pages.

import Inventory
import Rules

package enum AgentMetricsScraper {
    /// Without the member's metrics, so that a member that hangs does not hide its host's findings.
    package static let target = "/metrics?member=false"
    private static let timeoutSeconds: UInt64 = 2

    /// The findings of the agent on this machine; nil if it serves no status page.
    package static func scrapeLocalAgent(_ inventory: Inventory, _ memberHTTP: MemberHTTPClient) async -> HostFindingMessages? {
        // If all hosts share one machine, there is no single local agent.
        guard !inventory.hosts.contains(where: { AddressText.isLoopback($0.address) }) else { return nil }
        let response = await memberHTTP.send(
            "127.0.0.1", inventory.instance.statusPagePort, "/status.json", isTLS: false, timeoutSeconds: timeoutSeconds)
        guard case .success(let page) = response, page.status == 200 else { return nil }
        let cluster = page.json?["clusters"]?.array?.first { $0["status"]?["cluster"]?.string == inventory.name }
        return HostFindingMessages(cluster?["host"])
    }

    /// The metrics by host. Hosts that do not respond are missing.
    package static func scrape(_ hosts: [Inventory.Host], _ cluster: String, _ memberHTTP: MemberHTTPClient) async -> [String: HostMetrics]
    {
        await withTaskGroup(of: (String, HostMetrics?).self) { group in
            for host in hosts {
                group.addTask {
                    let response = await memberHTTP.send(
                        host.address, host.instance.metricsPort, target, isTLS: false, timeoutSeconds: timeoutSeconds)
                    guard case .success(let page) = response, page.status == 200 else { return (host.name, nil) }
                    return (host.name, HostMetrics(String(decoding: page.body, as: UTF8.self), of: cluster))
                }
            }
            var pages: [String: HostMetrics] = [:]
            for await (name, page) in group { pages[name] = page }
            return pages
        }
    }
}
