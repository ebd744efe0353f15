// The server's end of a connection that lives on a further loop. It gives the calls that arrive to their handlers, a share of the
// turn at a time, and keeps of each what they may ask: whether it is open, who observes it, and how much waits for its client.

import HTTP2
import Linux
import Primitives

final class DistantConnection {
    struct Stream {
        /// Zero when the call was cancelled.
        var serial: UInt64 = 0
        var isAnswered = false
        var objects: CallObjects?
        /// Bytes of answers that were ordered, and those that are known to have left. What lies between counts as queued.
        var ordered = 0
        var sent = 0
        var awaitsRoom = false
    }

    unowned let server: GRPCServer
    let door: LoopDoor
    let index: Int32
    let peer: PeerIdentity
    /// By slot.
    var streams: [Stream] = []
    /// Of the call whose handler is running; empty when it has no metadata.
    private(set) var head = FieldList()
    var certificateNumber: Int?
    var transferred: (now: UInt64, before: UInt64) = (0, 0)

    private var inbox = Deque<(letter: LoopNews, run: LoopNews.Run)>()
    /// How many items of the first run are done.
    private var done = 0
    /// Bytes of news that were taken, of which the loop does not know yet.
    private var taken = 0
    private var share: (turn: UInt64, used: UInt64) = (0, 0)
    private var lastRoute: Int32 = -1
    private var isClosed = false

    init(_ server: GRPCServer, _ door: LoopDoor, index: Int32, peer: PeerIdentity) {
        self.server = server
        self.door = door
        self.index = index
        self.peer = peer
    }

    func isCurrent(_ call: Call) -> Bool { Int(call.slot) < streams.count && streams[Int(call.slot)].serial == call.serial }

    func isUnanswered(_ call: Call) -> Bool { isCurrent(call) && !streams[Int(call.slot)].isAnswered }

    func open(_ call: Call) {
        let slot = Int(call.slot)
        if slot >= streams.count { streams += repeatElement(Stream(), count: slot + 1 - streams.count) }
        streams[slot] = Stream(serial: call.serial)
    }

    func objects(_ call: Call) -> CallObjects? {
        guard isUnanswered(call) else { return nil }
        if streams[Int(call.slot)].objects == nil { streams[Int(call.slot)].objects = CallObjects() }
        return streams[Int(call.slot)].objects
    }

    // MARK: News

    func receive(_ letter: LoopNews, _ run: LoopNews.Run) {
        inbox.append((letter, run))
        // Otherwise it waits for its share already.
        guard inbox.count == 1 else { return }
        let isLate = Clock.monotonic() &- server.loop.now > TurnShares.turnMax
        if isLate || goOn() { server.shares.add(index) }
    }

    /// Takes one share of what has arrived. True when it wants another.
    func goOn() -> Bool {
        if share.turn != server.loop.turns { share = (server.loop.turns, 0) }
        let began = Clock.monotonic() - share.used
        defer {
            share.used = Clock.monotonic() - began
            if share.used > TurnShares.share { server.noteShareTaken(by: peer, lastRoute, share.used) }
        }
        if share.used > TurnShares.share { return !inbox.isEmpty }
        var count = 0
        while let (letter, run) = inbox.first {
            transferred.now = max(transferred.now, run.transferred)
            let (items, bytes) = (letter.items, letter.bytes)
            while done < run.items.count {
                if door.isBehind {
                    door.stalled.append(index)
                    return false
                }
                count += 1
                if count % TurnShares.callsUntimed == 0, Clock.monotonic() - began > TurnShares.share { return true }
                let (call, what) = items[run.items.lowerBound + done]
                done += 1
                if !isClosed { take(call, what, bytes.rawSpan, letter) }
            }
            inbox.removeFirst()
            done = 0
            noteTaken(run.bytes)
        }
        return false
    }

    private func noteTaken(_ bytes: Int) {
        door.noteTaken(bytes)
        taken += bytes
        guard taken > LoopPost.connectionAheadMax / 4, !isClosed else { return }
        door.order(Call(of: index), .taken(taken))
        taken = 0
    }

    private func take(_ call: Call, _ what: LoopNews.What, _ bytes: RawSpan, _ letter: LoopNews) {
        switch what {
        case .unary(let route, let deadline, let head, let message):
            guard case .unary(let serve) = server.router.handlers[Int(route)].handler else { unreachable("loops have the same routes") }
            serve(begin(call, route, deadline, bytes.extracting(head)), bytes.extracting(message))
        case .stream(let route, let deadline, let head):
            guard case .stream(let open) = server.router.handlers[Int(route)].handler else { unreachable("loops have the same routes") }
            let handler = open(begin(call, route, deadline, bytes.extracting(head)))
            objects(call)?.handler = handler
        case .message(let message): objects(call)?.handler?.message(bytes.extracting(message))
        case .halfClosed: objects(call)?.handler?.halfClosed()
        case .http(let number, isWhole: false):
            open(call)
            _ = server.router.httpBodies?(letter.requests[number], call, peer)
        case .http(let number, isWhole: true): if isUnanswered(call) { server.router.http?(letter.requests[number], call, peer) }
        case .sent(let count, let hasRoom): if isUnanswered(call) { sent(call, count, hasRoom: hasRoom) }
        case .ended: cancel(call)
        case .closed: closed()
        }
    }

    private func begin(_ call: Call, _ route: Int32, _ deadline: UInt64, _ records: RawSpan) -> CallContext {
        open(call)
        lastRoute = route
        if !head.isEmpty || records.byteCount > 0 { head.assign(records: records) }
        return CallContext(call: call, deadline: deadline, source: .distant(self))
    }

    private func sent(_ call: Call, _ count: Int, hasRoom: Bool) {
        let slot = Int(call.slot)
        streams[slot].sent = max(streams[slot].sent, count)
        guard hasRoom else { return }
        streams[slot].awaitsRoom = false
        // More was ordered after the question.
        if queuedBytes(call) > server.limits.highWater / 2 { return notifyWritable(call) }
        let objects = streams[slot].objects
        objects?.handler?.writable()
        objects?.source?.roomAvailable()
    }

    private func cancel(_ call: Call) {
        guard isCurrent(call) else { return }
        streams[Int(call.slot)].isAnswered = true
        // They may still ask whose call it was.
        let objects = streams[Int(call.slot)].objects.take()
        objects?.handler?.cancelled()
        objects?.observer?.cancelled(call)
        streams[Int(call.slot)].serial = 0
    }

    /// The connection is gone, or its loop.
    func closed() {
        isClosed = true
        for slot in streams.indices { cancel(Call(connection: index, slot: Int32(slot), serial: streams[slot].serial)) }
        if let certificateNumber { server.certificateObserver?.ended(certificateNumber) }
        door.connectionCount -= 1
        server.removed(index)
    }
}
