// The main server's handle for one I/O thread. The main thread owns it. The I/O thread starts with its first connection.

import Linux
import Primitives

final class LoopDoor {
    /// A batch larger than this is sent before the end of the loop iteration.
    private static let letterBytes = 256 << 10

    private unowned let server: GRPCServer
    private let loop: FurtherLoop
    private let mailbox: Mailbox
    private let post = LoopPost()
    private var thread: BackgroundThread?
    var orders = LoopOrders()
    var connectionCount = 0
    /// Whether the I/O thread has too many unexecuted commands. `stalled` lists the connections whose calls wait for it to catch up.
    private(set) var isBehind = false
    var stalled: [Int32] = []
    /// Bytes of processed events not yet acknowledged to the I/O thread.
    private var taken = 0

    init(_ server: GRPCServer, _ limits: GRPCServer.Limits) throws(SystemError) {
        self.server = server
        let (events, home, bell) = (try EventLoop(), server.loop.mailbox, Bell())
        mailbox = events.mailbox
        loop = FurtherLoop(events, limits, post) { home.post { bell.door?.takeNews() } }
        bell.door = self
    }

    /// A weak reference that other threads only pass along; it is dereferenced on the main loop alone.
    private final class Bell: @unchecked Sendable { weak var door: LoopDoor? }

    func start() {
        guard thread == nil else { return }
        loop.service = server.makeLoopService?(loop)
        loop.mirror(server)
        thread = BackgroundThread(name: "clients") { [loop] in loop.run() }
    }

    /// Executes the remaining commands, closes all connections and joins the thread.
    func stop() {
        guard let thread else {
            loop.server.closeAll()
            loop.server.relay = nil
            return
        }
        errand { $0.server.loop.stop() }
        send()
        thread.join()
        self.thread = nil
    }

    // MARK: Commands

    func order(_ call: Call, _ what: LoopOrders.What) {
        if orders.items.isEmpty { server.needsEndOfTurn() }
        orders.items.append((call, what))
    }

    /// Queues a closure to run on the I/O thread. `bytes`: the memory that it captures.
    func errand(bytes: Int = 0, _ body: @escaping @Sendable (FurtherLoop) -> Void) {
        orders.errands.append(body)
        orders.errandBytes += bytes
        order(Call(of: 0), .errand(orders.errands.count - 1))
    }

    func sendIfLarge() { if orders.weight > Self.letterBytes { send() } }

    func send() {
        guard !orders.items.isEmpty else { return }
        let (letter, weight) = (orders, orders.weight)
        orders = LoopOrders()
        orders.items.reserveCapacity(min(letter.items.count, 1024))
        orders.bytes.reserveCapacity(min(letter.bytes.count, 64 << 10))
        isBehind = post.content.withLock { content in
            content.ordersAhead += weight
            return content.ordersAhead > LoopPost.ordersAheadMax
        }
        mailbox.post { [loop] in loop.take(letter) }
    }

    /// Runs a query on the I/O thread after all queued commands, and blocks for the result. This may take a loop iteration, so use it
    /// rarely. Returns nil if the thread is not running.
    func ask<Answer: Sendable>(_ question: @escaping @Sendable (GRPCServer) -> Answer) -> Answer? {
        guard thread != nil else { return nil }
        let answers = BlockingQueue<Answer>()
        errand { answers.push(question($0.server)) }
        send()
        return answers.takeAll()?.first
    }

    // MARK: Events

    private func takeNews() {
        // Take events and observations together, because the I/O thread wakes this one only if both were empty.
        let (letters, remarks, ordersAhead) = post.content.withLock { content in
            defer { (content.news, content.remarks) = ([], []) }
            return (content.news, content.remarks, content.ordersAhead)
        }
        observe(remarks)
        isBehind = ordersAhead > LoopPost.ordersAheadMax
        if !isBehind {
            for index in stalled { server.shares.add(index) }
            stalled = []
        }
        for letter in letters {
            for run in letter.runs { server.distant(run.connection)?.receive(letter, run) }
        }
    }

    func noteTaken(_ bytes: Int) {
        taken += bytes
        guard taken > LoopPost.loopAheadMax / 8 else { return }
        errand { [taken] in $0.taken(taken) }
        taken = 0
    }

    /// Returns the I/O thread's counters, after notifying the observers of everything that they include.
    func totals() -> GRPCServer.Totals {
        let (totals, remarks) = post.content.withLock { content in
            defer { content.remarks = [] }
            return (content.totals, content.remarks)
        }
        observe(remarks)
        return totals
    }

    private func observe(_ remarks: [LoopPost.Remark]) {
        for remark in remarks {
            switch remark {
            case .failure(let method, let code): server.observeFailure?(method, code)
            case .duration(let method, let nanoseconds): server.observeDuration?(method, nanoseconds)
            case .rejection(let address, let name, let reason): server.observeRejection?(address, name, reason)
            case .head(let head): server.observeHead?(head)
            }
        }
    }
}
