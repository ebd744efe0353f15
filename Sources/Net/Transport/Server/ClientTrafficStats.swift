// Per-client load statistics. Connections only keep counters; they are aggregated on demand.

package struct ClientTrafficStats: Sendable, Equatable {
    /// The name in the client's certificate; empty without one.
    package var name: String
    package var host: String
    package var connections = 0
    package var calls: UInt64 = 0
    package var receivedBytes: UInt64 = 0
    package var sentBytes: UInt64 = 0

    package init(name: String, host: String) { (self.name, self.host) = (name, host) }
}

struct ClientLoadSampler {
    private static let clientsShown = 50
    /// The previous sample. Each connection is keyed by its `firstSerial`, which is never reused.
    private var last: (at: UInt64, loads: [UInt64: ConnectionUsage]) = (0, [:])

    /// Returns each client's load since the previous call, busiest first, and the length of that interval. The first call only sets the
    /// baseline and returns 0. Connections that have closed in the meantime are not included.
    mutating func sample(_ connections: [(identity: ConnectionIdentity, usage: ConnectionUsage)], at time: UInt64) -> (
        nanoseconds: UInt64, clients: [ClientTrafficStats]
    ) {
        let before = last
        last = (time, [:])
        var clients: [String: ClientTrafficStats] = [:]
        for (connection, now) in connections {
            last.loads[connection.firstSerial] = now
            let seen = before.loads[connection.firstSerial] ?? ConnectionUsage()
            let (name, host) = (connection.peer.commonName ?? "", connection.peer.host)
            var client = clients[name + "\n" + host] ?? ClientTrafficStats(name: name, host: host)
            client.connections += 1
            client.calls += now.calls - seen.calls
            client.receivedBytes += now.receivedBytes - seen.receivedBytes
            client.sentBytes += now.sentBytes - seen.sentBytes
            clients[name + "\n" + host] = client
        }
        guard before.at != 0, time > before.at else { return (0, []) }
        let busiest = clients.values.sorted {
            ($1.calls, $1.sentBytes + $1.receivedBytes, $0.name, $0.host) < ($0.calls, $0.sentBytes + $0.receivedBytes, $1.name, $1.host)
        }
        return (time - before.at, Array(busiest.prefix(Self.clientsShown)))
    }
}
