// The I/O threads of a server. An HTTP/2 connection gets its thread before its first call, and keeps it.

import Linux
import Primitives

/// Calls have the lowest latency on the main thread, so it keeps a few connections. Any other goes to the I/O thread with the fewest.
struct ConnectionPlacement {
    /// Enough for the agent, monitoring and a few clients.
    static let keptByDefault = 8

    /// The number of connections on each I/O thread.
    private(set) var counts: [Int]
    private let keptMax: Int
    private var kept: Set<Int32> = []
    private var threads: [Int32: Int] = [:]

    init(threads: Int, keeping: Int) { (counts, keptMax) = (Array(repeating: 0, count: threads), keeping) }

    /// Places the connection on the main thread if that has room.
    mutating func keepsOnMainThread(_ connection: Int32) -> Bool { kept.count < keptMax && kept.insert(connection).inserted }

    mutating func chooseThread(for connection: Int32) -> Int {
        invariant(threads[connection] == nil && !kept.contains(connection), "connection \(connection) already has a thread")
        let thread = counts.indices.reduce(0) { counts[$1] < counts[$0] ? $1 : $0 }
        threads[connection] = thread
        counts[thread] += 1
        return thread
    }

    mutating func remove(_ connection: Int32) {
        if let thread = threads.removeValue(forKey: connection) { counts[thread] -= 1 } else { kept.remove(connection) }
    }
}

final class IOLoopGroup {
    let handles: [IOLoopHandle]
    var placement: ConnectionPlacement

    init(_ count: Int, for server: HTTPServer, keeping: Int) throws(SystemError) {
        placement = ConnectionPlacement(threads: count, keeping: keeping)
        // The I/O threads divide a memory budget of their own, but each gets enough for two connections with maximum-size messages.
        var limits = server.limits
        limits.unfinishedBytesMax = min(
            limits.unfinishedBytesMax, max(limits.unfinishedBytesMax / count, 2 * limits.connectionUnfinishedBytesLimit))
        limits.unsentBytesMax /= min(count, 4)
        var created: [IOLoopHandle] = []
        for _ in 0..<count { created.append(try IOLoopHandle(server, limits)) }
        self.handles = created
    }

    func send() { for handle in handles { handle.send() } }

    func stop() { for handle in handles { handle.stop() } }

    func assign(_ connection: NewConnection, from server: HTTPServer) -> ConnectionProxy {
        let (handle, published) = (handles[placement.chooseThread(for: connection.identity.index)], PublishedUsage())
        let (received, sent) = connection.socket.transferred
        published.value.withLock { $0 = ConnectionUsage(since: connection.openedAt, receivedBytes: received, sentBytes: sent) }
        var connection = connection
        connection.published = published
        handle.start()
        handle.enqueueTask(bytes: connection.firstBytes.count) { [connection] in $0.server.serve(connection) }
        return ConnectionProxy(server, handle, identity: connection.identity, usage: published)
    }
}
