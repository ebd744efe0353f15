// Decides which connections move from the main server's loop, and to which I/O thread.
//
// Calls have the lowest latency on the main loop, and most servers are lightly loaded, so connections stay there unless the operator
// configures otherwise. While the main thread is more than 50 % busy, half of the active connections are moved each second. They never move
// back.

import Linux
import Primitives

final class IOLoopGroup {
    /// The maximum number of connections moved at once, to keep the loop iteration short.
    private static let movedMax = 256

    private unowned let server: HTTPServer
    let handles: [IOLoopHandle]
    /// Whether every connection is moved as soon as possible.
    let movesAllConnections: Bool
    /// The proxies of the moved connections, by connection index. A connection keeps its index when it moves.
    var connections: [ConnectionProxy?] = []
    /// The connections to move at the end of this loop iteration.
    var leaving: [Int32] = []
    private var lastCPUSample = (time: UInt64(0), running: UInt64(0))

    init(_ count: Int, for server: HTTPServer, movesAllConnections: Bool) throws(SystemError) {
        self.server = server
        self.movesAllConnections = movesAllConnections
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

    /// Called after the last flush of a loop iteration.
    func endIteration() {
        for index in leaving { _ = move(index) }
        leaving.removeAll(keepingCapacity: true)
        send()
    }

    /// Blocks until all commands have been executed, so that the descriptors of closed connections are free.
    func waitForCommands() { for handle in handles { _ = handle.query { _ in } } }

    func stop() {
        for handle in handles { handle.stop() }
        for connection in connections { connection?.closed() }
    }

    /// Called once a second. Offloads connections if the main thread was more than 50 % busy.
    func tick() {
        let now = (time: Clock.monotonic(), running: Clock.threadCPUTime())
        defer { lastCPUSample = now }
        if !movesAllConnections, lastCPUSample.time != 0, 2 * (now.running - lastCPUSample.running) > now.time - lastCPUSample.time {
            _ = offloadConnections()
        }
    }

    /// Moves the busiest connections to I/O threads. Returns how many were moved.
    func offloadConnections() -> Int {
        server.flush()
        var used: [(index: Int32, bytes: UInt64)] = []
        for case let connection? in server.connections where connection.session != nil {
            if connection.lastRead + 1_000_000_000 > server.loop.now { used.append((connection.index, connection.transferred)) }
        }
        used.sort { $0.bytes > $1.bytes }
        return used.prefix(min((used.count + 1) / 2, Self.movedMax)).count { move($0.index) }
    }

    /// Moves a connection to the I/O thread with the fewest connections. The handover command is sent only after this returns, when this
    /// thread no longer references the connection.
    private func move(_ index: Int32) -> Bool {
        guard !server.isDraining, let connection = server.connections[Int(index)],
            let handle = handles.min(by: { $0.connectionCount < $1.connectionCount })
        else { return false }
        let proxied = ConnectionProxy(server, handle, index: index, peer: connection.peer)
        guard let moving = ConnectionMigration(connection, leaving: proxied) else { return false }
        server.connections[Int(index)] = nil
        if connections.count <= Int(index) { connections += repeatElement(nil, count: Int(index) + 1 - connections.count) }
        connections[Int(index)] = proxied
        handle.connectionCount += 1
        handle.start()
        handle.enqueueTask { [handover = OwnershipTransfer(moving)] in handover.take()?.arrive(at: $0) }
        for call in moving.awaitingWritable { proxied.notifyWritable(call) }
        return true
    }
}
