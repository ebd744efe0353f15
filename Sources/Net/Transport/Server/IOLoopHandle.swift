// The main server's handle for one I/O thread. The main thread owns it. The I/O thread starts with its first connection.

import Linux
import Primitives

final class IOLoopHandle {
    /// A batch larger than this is sent before the end of the loop iteration.
    private static let batchBytes = 256 << 10

    /// Unowned: the server owns this handle, and each proxy that uses the handle retains the server.
    private unowned let server: HTTPServer
    private let loop: IOLoop
    private let mailbox: EventLoopMailbox
    private let channel = IOLoopChannel()
    private var thread: BackgroundThread?
    var commands = IOCommandBatch()
    /// Whether the I/O thread has too many unexecuted commands. `stalled` lists the connections whose calls wait for it to catch up.
    private(set) var isBehind = false
    var stalled: [Int32] = []
    /// Bytes of processed events not yet acknowledged to the I/O thread.
    private var unacknowledgedBytes = 0

    init(_ server: HTTPServer, _ limits: HTTPServer.Limits) throws(SystemError) {
        self.server = server
        let (events, home, bell) = (try EventLoop(), server.loop.mailbox, WeakHandle())
        mailbox = events.mailbox
        loop = IOLoop(events, limits, channel) { home.post { bell.handle?.receiveEvents() } }
        bell.handle = self
    }

    /// Sendable: other threads only pass this reference along; it is dereferenced on the main loop alone.
    private final class WeakHandle: @unchecked Sendable { weak var handle: IOLoopHandle? }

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
            loop.server.context.relay = nil
            return
        }
        enqueueTask { $0.server.loop.stop() }
        send()
        thread.join()
        self.thread = nil
    }

    // MARK: Commands

    func enqueue(_ call: ServerCall, _ what: IOCommandBatch.Kind) {
        if commands.items.isEmpty { server.context.requestFlush() }
        commands.items.append((call, what))
    }

    /// Queues a closure to run on the I/O thread. `bytes`: the memory that it captures.
    func enqueueTask(bytes: Int = 0, _ body: @escaping @Sendable (IOLoop) -> Void) {
        commands.tasks.append(body)
        commands.taskBytes += bytes
        enqueue(ServerCall(of: 0), .task(commands.tasks.count - 1))
    }

    func sendIfLarge() { if commands.weight > Self.batchBytes { send() } }

    func send() {
        guard !commands.items.isEmpty else { return }
        let (batch, weight) = (commands, commands.weight)
        commands = IOCommandBatch()
        commands.items.reserveCapacity(min(batch.items.count, 1024))
        commands.bytes.reserveCapacity(min(batch.bytes.count, 64 << 10))
        isBehind = channel.content.withLock { content in
            content.pendingCommandBytes += weight
            return content.pendingCommandBytes > IOLoopChannel.pendingCommandBytesMax
        }
        mailbox.post { [loop] in loop.execute(batch) }
    }

    // MARK: Events

    private func receiveEvents() {
        server.loop.assertOwner()
        // Take events and observations together, because the I/O thread wakes this one only if both were empty.
        let (batches, remarks, pendingCommandBytes) = channel.content.withLock { content in
            defer { (content.events, content.metricsEvents) = ([], []) }
            return (content.events, content.metricsEvents, content.pendingCommandBytes)
        }
        observe(remarks)
        isBehind = pendingCommandBytes > IOLoopChannel.pendingCommandBytesMax
        if !isBehind {
            for index in stalled { server.scheduler.add(index) }
            stalled = []
        }
        for batch in batches {
            for run in batch.runs { server.connections.proxy(run.connection)?.receive(batch, run) }
        }
    }

    func acknowledge(_ bytes: Int) {
        unacknowledgedBytes += bytes
        guard unacknowledgedBytes > IOLoopChannel.loopPendingMax / 8 else { return }
        enqueueTask { [unacknowledgedBytes] in $0.acknowledge(unacknowledgedBytes) }
        unacknowledgedBytes = 0
    }

    /// Returns the I/O thread's counters. Pending observer events are delivered first, so that all metrics agree with the counters.
    func totals() -> TrafficTotals {
        let (totals, remarks) = channel.content.withLock { content in
            defer { content.metricsEvents = [] }
            return (content.totals, content.metricsEvents)
        }
        observe(remarks)
        return totals
    }

    private func observe(_ remarks: [IOLoopChannel.MetricsEvent]) {
        for remark in remarks {
            acknowledge(remark.weight)
            switch remark {
            case .failure(let method, let code): server.observeFailure?(method, code)
            case .duration(let method, let nanoseconds): server.observeDuration?(method, nanoseconds)
            case .rejection(let address, let name, let reason): server.observeRejection?(address, name, reason)
            case .head(let head): server.observeHead?(head)
            }
        }
    }
}
