// Decides which connections leave a server's loop, and for which further loop.
//
// A call takes the shortest way when its connection is on the server's loop, and most servers have little to do. So that is where a
// connection stays, unless the operator wants it otherwise. While the server's thread is busy for more than half of the time, it gives
// away half of the connections that are in use each second. They do not come back.

import Linux
import Primitives

final class FurtherLoops {
    /// At a time, so that the turn stays short.
    private static let movedMax = 256

    private unowned let server: GRPCServer
    let doors: [LoopDoor]
    /// Every connection leaves as soon as it can.
    let takesAll: Bool
    /// By the numbers of connections, which they keep.
    var connections: [DistantConnection?] = []
    /// They leave at the end of this turn.
    var leaving: [Int32] = []
    private var seen = (time: UInt64(0), running: UInt64(0))

    init(_ count: Int, for server: GRPCServer, takesAll: Bool) throws(SystemError) {
        self.server = server
        self.takesAll = takesAll
        // They divide one more allowance among them, but each must have room for two connections with the largest messages.
        var limits = server.limits
        limits.unfinishedBytesMax = min(limits.unfinishedBytesMax, max(limits.unfinishedBytesMax / count, 2 * limits.share))
        limits.unsentBytesMax /= min(count, 4)
        var doors: [LoopDoor] = []
        for _ in 0..<count { doors.append(try LoopDoor(server, limits)) }
        self.doors = doors
    }

    func send() { for door in doors { door.send() } }

    /// Called after the last flush of a turn.
    func endTurn() {
        for index in leaving { _ = move(index) }
        leaving.removeAll(keepingCapacity: true)
        send()
    }

    /// Waits until all orders are carried out, so that the descriptors of closed connections are free.
    func settle() { for door in doors { _ = door.ask { _ in } } }

    func stop() {
        for door in doors { door.stop() }
        for connection in connections { connection?.closed() }
    }

    /// Called once a second.
    func tick() {
        let now = (time: Clock.monotonic(), running: Clock.ofThread())
        defer { seen = now }
        if !takesAll, seen.time != 0, 2 * (now.running - seen.running) > now.time - seen.time { _ = relieve() }
    }

    /// Gives the connections with most traffic away. Returns how many.
    func relieve() -> Int {
        server.flush()
        var used: [(index: Int32, bytes: UInt64)] = []
        for case let connection? in server.connections where connection.session != nil {
            if connection.lastRead + 1_000_000_000 > server.loop.now { used.append((connection.index, connection.transferred)) }
        }
        used.sort { $0.bytes > $1.bytes }
        return used.prefix(min((used.count + 1) / 2, Self.movedMax)).count { move($0.index) }
    }

    /// The order leaves after this has returned, when this thread has no reference to the connection any more.
    private func move(_ index: Int32) -> Bool {
        guard !server.isDraining, let connection = server.connections[Int(index)],
            let door = doors.min(by: { $0.connectionCount < $1.connectionCount })
        else { return false }
        let distant = DistantConnection(server, door, index: index, peer: connection.peer)
        guard let moving = MovingConnection(connection, leaving: distant) else { return false }
        server.connections[Int(index)] = nil
        if connections.count <= Int(index) { connections += repeatElement(nil, count: Int(index) + 1 - connections.count) }
        connections[Int(index)] = distant
        door.connectionCount += 1
        door.start()
        door.errand { [handover = Handover(moving)] in handover.take()?.arrive(at: $0) }
        for call in moving.awaitingRoom { distant.notifyWritable(call) }
        return true
    }
}
