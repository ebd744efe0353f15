// How much each client asks of a server. A connection only counts what it reads and sends; the rest is done when somebody looks.

import Primitives

package struct ClientLoad: Sendable, Equatable {
    /// The name in the client's certificate; empty without one.
    package var name: String
    package var host: String
    package var connections = 0
    package var calls: UInt64 = 0
    package var receivedBytes: UInt64 = 0
    package var sentBytes: UInt64 = 0

    package init(name: String, host: String) { (self.name, self.host) = (name, host) }
}

/// What a connection has done so far.
struct ConnectionLoad {
    var calls: UInt64 = 0
    var receivedBytes: UInt64 = 0
    var sentBytes: UInt64 = 0
}

/// What there was at the last look, by the first serial number of each connection.
struct SeenLoads {
    var at: UInt64 = 0
    var loads: [UInt64: ConnectionLoad] = [:]
}

extension GRPCServer {
    private static let clientsShown = 50

    /// What clients did since the last look, the busiest first, and how many nanoseconds that was: 0 at the first look, which only
    /// begins to count. Clients whose connections have ended meanwhile are not in it.
    package func clientLoads() -> (nanoseconds: UInt64, clients: [ClientLoad]) {
        let before = seenLoads
        seenLoads = SeenLoads(at: loop.now)
        var clients: [String: ClientLoad] = [:]
        for connection in facts() {
            let now = connection.load
            seenLoads.loads[connection.firstSerial] = now
            let seen = before.loads[connection.firstSerial] ?? ConnectionLoad()
            let (name, host) = (connection.peer.commonName ?? "", connection.peer.host)
            var client = clients[name + "\n" + host] ?? ClientLoad(name: name, host: host)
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
