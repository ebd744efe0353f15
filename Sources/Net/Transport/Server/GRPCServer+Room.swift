// Limits the memory of all connections together, and decides who loses it when it is used up: never a client that has just sent
// something, always the one that has held the most, or for the longest time, without using it.
//
//   descriptors   connections that asked for nothing go first, then those without a call; the silent ones before others. An
//                 address that has more than half of all pays alone: for its own newcomers, and with its calls for those of others
//   bytes         of messages and bodies that have not arrived whole: the connection that holds far more than others, or, when
//                 there is none, those whose messages have been on their way for longest
//   bytes         of answers that are not read: those with most of them

import GRPC
import Linux
import Primitives

extension GRPCServer {
    // MARK: Connections

    /// Closes connections that nobody would miss. False when every connection has an open call.
    package func makeRoom() -> Bool { GRPCServer.makeRoom(in: [self], for: nil) }

    /// The same among servers that share a process and its descriptors, to make room for a new connection. A sixteenth of all
    /// connections is closed at once, so that searching for them costs little for each.
    package static func makeRoom(in servers: [GRPCServer], for newcomer: SocketAddress?) -> Bool {
        typealias Placed = (server: GRPCServer, facts: ConnectionFacts)
        let all: [Placed] = servers.flatMap { server in server.facts().map { (server, $0) } }
        let crowd = Dictionary(grouping: all) { $0.facts.peer.host }.first { $0.value.count > all.count / 2 }
        let payers = crowd?.value ?? all
        func end(_ connections: [Placed], _ since: (ConnectionFacts) -> UInt64) -> Bool {
            if connections.isEmpty { return false }
            for one in connections.sorted(by: { since($0.facts) < since($1.facts) }).prefix(max(1, all.count / 16)) {
                one.server.carrier(one.facts.index)?.giveWay()
            }
            for server in servers { server.loops?.settle() }
            return true
        }
        for use in [ServerConnection.Use.none, .idle] where end(payers.filter { $0.facts.use.use == use }, { $0.use.since }) { return true }
        guard let crowd, let newcomer, PeerIdentity(address: newcomer.description).host != crowd.key else { return false }
        return end(payers) { $0.lastRead }
    }

    // MARK: Unfinished messages

    /// Reserves memory for unfinished messages. Returns false when the connection gets none: it has used its share, or it holds the
    /// most while there is no room.
    func reserve(_ count: Int, for connection: ServerConnection) -> Bool {
        guard connection.unfinishedBytes + count <= limits.share else { return false }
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

    /// The same for the receiver of an upgraded connection. `bytes` is the size of its unfinished message, `isNew` says that it is
    /// a different message than before. Returns false when there is no room.
    package func hold(_ call: Call, _ bytes: Int, isNew: Bool) -> Bool {
        guard let connection = current(call), case .http1(let exchange) = connection.wire else { return false }
        let more = bytes - connection.unfinishedBytes
        if connection.unfinishedBytes == 0 || isNew { exchange.beginsHolding() }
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
        // When many connections hold a little each, the oldest unfinished messages are dropped first. A message that is really
        // arriving is younger than those meant to block the server.
        holders.sort { $0.unfinishedSince < $1.unfinishedSince }
        for connection in holders where connection !== asker {
            connection.dropUnfinished()
            if unfinishedBytes <= limits.unfinishedBytesMax - fair { return }
        }
    }

    // MARK: Answers that nobody reads

    /// Counts all bytes that wait for a connection. If all connections together have too many, those with the most are closed.
    func countUnsent(_ bytes: Int, for connection: ServerConnection) {
        let isMore = bytes > connection.unsentBytes
        unsentBytes += bytes - connection.unsentBytes
        connection.unsentBytes = bytes
        guard isMore && unsentBytes > limits.unsentBytesMax else { return }
        let holders = connections.compactMap { $0 }.sorted { $0.unsentBytes > $1.unsentBytes }
        for one in holders where unsentBytes > limits.unsentBytesMax / 8 * 7 {
            observeRejection?(
                one.peer.address, "", "the client does not read its answers: \(one.unsentBytes >> 20) MiB wait, and there is no more room")
            one.close()
        }
    }
}

extension GRPCServer.Limits {
    /// How much unfinished data one connection may hold. It depends on the largest allowed message, because that must be able to
    /// arrive.
    var share: Int { max(unfinishedShareMax, min(2 * messageBytesMax, unfinishedBytesMax / 2)) }
}
