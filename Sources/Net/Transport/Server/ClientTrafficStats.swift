// Per-client load statistics. Connections only keep counters; they are aggregated on demand.

import Primitives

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

/// The cumulative counters of one connection.
struct ConnectionTrafficCounters {
    var calls: UInt64 = 0
    var receivedBytes: UInt64 = 0
    var sentBytes: UInt64 = 0
}

/// The counters of all connections at one point in time. Each connection is keyed by its `firstSerial`, which is never reused.
struct ConnectionCounterSample {
    var at: UInt64 = 0
    var loads: [UInt64: ConnectionTrafficCounters] = [:]
}

extension HTTPServer {
    private static let clientsShown = 50

    /// Returns each client's load since the previous call, busiest first, and the length of that interval. The first call only sets the
    /// baseline and returns 0. Connections that have closed in the meantime are not included.
    package func clientLoads() -> (nanoseconds: UInt64, clients: [ClientTrafficStats]) {
        let before = lastCounterSample
        lastCounterSample = ConnectionCounterSample(at: loop.now)
        var clients: [String: ClientTrafficStats] = [:]
        for connection in connectionSnapshots() {
            let now = connection.load
            lastCounterSample.loads[connection.firstSerial] = now
            let seen = before.loads[connection.firstSerial] ?? ConnectionTrafficCounters()
            let (name, host) = (connection.peer.commonName ?? "", connection.peer.host)
            var client = clients[name + "\n" + host] ?? ClientTrafficStats(name: name, host: host)
            client.connections += 1
            client.calls += now.calls - seen.calls
            client.receivedBytes += now.receivedBytes - seen.receivedBytes
            client.sentBytes += now.sentBytes - seen.sentBytes
            clients[name + "\n" + host] = client
        }
        guard before.at != 0, loop.now > before.at else { return (0, []) }
        let busiest = clients.values.sorted {
            ($1.calls, $1.sentBytes + $1.receivedBytes, $0.name, $0.host) < ($0.calls, $0.sentBytes + $0.receivedBytes, $1.name, $1.host)
        }
        return (loop.now - before.at, Array(busiest.prefix(Self.clientsShown)))
    }
}
