// Asks several agents for their public pages at the same time.

import Inventory
import Planner

package enum HostPages {
    private static let timeoutSeconds: UInt64 = 2

    /// What this host's own agent says about the host; nil when it has no page here.
    package static func askOwn(_ inventory: Inventory, _ gateway: Gateway) async -> HostWords? {
        // When all hosts are on one machine, nobody can tell which of them this is.
        guard !inventory.hosts.contains(where: { AddressText.isLoopback($0.address) }) else { return nil }
        let answer = await gateway.ask("127.0.0.1", HostPage.browserPort, "/status.json", isTLS: false, timeoutSeconds: timeoutSeconds)
        guard case .success(let page) = answer, page.status == 200 else { return nil }
        let cluster = page.json?["clusters"]?.array?.first { $0["status"]?["cluster"]?.string == inventory.name }
        return HostWords(cluster?["host"])
    }

    /// The pages by host. Hosts that do not answer are missing.
    package static func ask(_ hosts: [Inventory.Host], _ cluster: String, _ gateway: Gateway) async -> [String: HostPage] {
        await withTaskGroup(of: (String, HostPage?).self) { group in
            for host in hosts {
                group.addTask {
                    let answer = await gateway.ask(
                        host.address, HostPage.port, "/metrics", isTLS: false, timeoutSeconds: timeoutSeconds)
                    guard case .success(let page) = answer, page.status == 200 else { return (host.name, nil) }
                    return (host.name, HostPage(String(decoding: page.body, as: UTF8.self), of: cluster))
                }
            }
            var pages: [String: HostPage] = [:]
            for await (name, page) in group { pages[name] = page }
            return pages
        }
    }
}
