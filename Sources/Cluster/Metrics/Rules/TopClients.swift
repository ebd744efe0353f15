// The busiest clients of a cluster, summed over each member's `/covey/load`.

import JSON
import Primitives

package struct TopClients: Sendable {
    package static let path = "/covey/load"

    package struct Client: Sendable, Equatable {
        /// The name in its certificate; empty without one.
        package var name: String
        package var host: String
        package var connections: Int64 = 0
        package var calls = 0.0
        package var receivedBytes = 0.0
        package var sentBytes = 0.0
    }

    private struct Key: Hashable {
        var name: String
        var host: String
    }

    private var clients: [Key: Client] = [:]

    package init() {}

    /// Adds one member's response. A member's first response is empty, because the request starts the counting.
    package mutating func add(_ page: JSONValue) {
        guard let time = page["nanoseconds"]?.int64, time > 0 else { return }
        func rate(_ client: JSONValue, _ name: String) -> Double { Double(client[name]?.int64 ?? 0) * 1e9 / Double(time) }
        for client in page["clients"]?.array ?? [] {
            let key = Key(name: client["name"]?.string?.reported ?? "", host: client["address"]?.string?.reported ?? "")
            var sum = clients[key] ?? Client(name: key.name, host: key.host)
            sum.connections = (sum.connections + (client["connections"]?.int64?.bounded ?? 0)).bounded
            sum.calls += rate(client, "calls")
            sum.receivedBytes += rate(client, "receivedBytes")
            sum.sentBytes += rate(client, "sentBytes")
            clients[key] = sum
        }
    }

    package func busiest(_ count: Int) -> [Client] {
        let all = clients.values.sorted {
            ($1.calls, $1.sentBytes + $1.receivedBytes, $0.name, $0.host) < ($0.calls, $0.sentBytes + $0.receivedBytes, $1.name, $1.host)
        }
        return Array(all.prefix(count))
    }
}
