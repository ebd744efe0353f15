// Limits the total resources of all connections, and chooses what to evict when a limit is reached. Recently active clients are spared;
// eviction targets the connections that hold the most resources, or have left them unused the longest.
//
// - File descriptors: connections that never made a request are closed first, then idle ones, least recently active first. If one address
// has more than half of all connections, only its connections are closed. To admit a client from another address, even its connections with
// open calls are closed.
// - Incomplete messages and bodies: those of a connection that buffers far more than the others are dropped. If there is no such
// connection, the oldest incomplete messages are dropped.
// - Unread responses: the connections with the most unread bytes are closed.

import GRPC
import Linux
import Primitives

extension HTTPServer {
    // MARK: Connections

    /// Closes unused or idle connections. Returns false if every connection has an open call.
    package func evictConnections() -> Bool { HTTPServer.evictConnections(in: [self], for: nil) }

    /// Frees descriptors for a new connection, across all servers of a process. A sixteenth of all connections is closed at once, to
    /// amortize the cost of the search.
    package static func evictConnections(in servers: [HTTPServer], for newcomer: SocketAddress?) -> Bool {
        typealias Placed = (server: HTTPServer, facts: ConnectionSnapshot)
        let all: [Placed] = servers.flatMap { server in server.connectionSnapshots().map { (server, $0) } }
        let crowd = Dictionary(grouping: all) { $0.facts.peer.host }.first { $0.value.count > all.count / 2 }
        let evictionCandidates = crowd?.value ?? all
        func end(_ connections: [Placed], _ since: (ConnectionSnapshot) -> UInt64) -> Bool {
            if connections.isEmpty { return false }
            for one in connections.sorted(by: { since($0.facts) < since($1.facts) }).prefix(max(1, all.count / 16)) {
                one.server.transport(one.facts.index)?.evict()
            }
            for server in servers { server.loops?.waitForCommands() }
            return true
        }
        for use in [ServerConnection.Activity.none, .idle]
        where end(evictionCandidates.filter { $0.facts.use.use == use }, { $0.use.since }) {
            return true
        }
        guard let crowd, let newcomer, PeerIdentity(address: newcomer.description).host != crowd.key else { return false }
        return end(evictionCandidates) { $0.lastRead }
    }

    // MARK: Unfinished messages

    /// Reserves memory for incomplete messages. Returns false if the connection has used up its share, or if the budget is exhausted and
    /// this connection is the largest holder.
    func reserve(_ count: Int, for connection: ServerConnection) -> Bool {
        guard connection.unfinishedBytes + count <= limits.connectionUnfinishedBytesLimit else { return false }
        if unfinishedBytes + count > limits.unfinishedBytesMax {
            dropUnfinished(for: connection)
            guard unfinishedBytes + count <= limits.unfinishedBytesMax else { return false }
        }
        unfinishedBytes += count
        connection.unfinishedBytes += count
        return true
    }

    func release(_ count: Int, of connection: ServerConnection) {
        unfinishedBytes -= count
        connection.unfinishedBytes -= count
        invariant(connection.unfinishedBytes >= 0, "unfinished bytes \(connection.unfinishedBytes)")
    }

    /// Like `reserve`, for the receiver of an upgraded connection. `bytes` is the size of its incomplete message, and `isNew` is true if
    /// that is a different message than before. Returns false if the budget is exhausted.
    package func hold(_ call: ServerCall, _ bytes: Int, isNew: Bool) -> Bool {
        guard let connection = current(call), case .http1(let exchange) = connection.wire else { return false }
        let more = bytes - connection.unfinishedBytes
        if connection.unfinishedBytes == 0 || isNew { exchange.restartBodyTimer() }
        if more > 0 { return reserve(more, for: connection) }
        release(-more, of: connection)
        return true
    }

    private func dropUnfinished(for asker: ServerConnection) {
        let fair = limits.unfinishedBytesMax / 16
        var holders: [ServerConnection] = []
        for case let connection? in connections where connection.unfinishedBytes > 0 { holders.append(connection) }
        guard let largest = holders.max(by: { $0.unfinishedBytes < $1.unfinishedBytes }) else { return }
        if largest.unfinishedBytes > fair {
            if largest !== asker { largest.dropUnfinished() }
            return
        }
        // If many connections hold a little each, the oldest incomplete messages are dropped first. A legitimate message is younger than
        // those that an attacker leaves incomplete to block the server.
        holders.sort { $0.unfinishedSince < $1.unfinishedSince }
        for connection in holders where connection !== asker {
            connection.dropUnfinished()
            if unfinishedBytes <= limits.unfinishedBytesMax - fair { return }
        }
    }

    // MARK: Unread responses

    /// Records a connection's unsent bytes. If the total for all connections exceeds the limit, those with the most are closed.
    func countUnsent(_ bytes: Int, for connection: ServerConnection) {
        let isMore = bytes > connection.unsentBytes
        unsentBytes += bytes - connection.unsentBytes
        connection.unsentBytes = bytes
        guard isMore && unsentBytes > limits.unsentBytesMax else { return }
        let holders = connections.compactMap { $0 }.sorted { $0.unsentBytes > $1.unsentBytes }
        for one in holders where unsentBytes > limits.unsentBytesMax / 8 * 7 {
            observeRejection?(
                one.peer.address, "", "the client does not read its responses: \(one.unsentBytes >> 20) MiB are unsent, over the budget")
            one.close()
        }
    }
}

extension HTTPServer.Limits {
    /// The limit on incomplete request data per connection. It scales with the maximum message size, so that such a message fits.
    var connectionUnfinishedBytesLimit: Int { max(unfinishedBytesPerConnectionMax, min(2 * messageBytesMax, unfinishedBytesMax / 2)) }
}
