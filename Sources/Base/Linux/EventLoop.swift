// A single-threaded epoll event loop. Each iteration handles ready descriptors, work posted by other threads and expired timers, and then
// runs hooks that flush the iteration's output. All methods except `post` must be called on the loop's thread.
//
//     epoll_wait -> handlers -> posted work -> timers -> end-of-iteration hooks -> one slice of long work, if any
//
// Registrations are kept in a slab, and epoll returns their slot and generation. A stale event for a descriptor that was closed earlier in
// the same iteration is therefore ignored.

import CLinux
import Glibc
import Primitives

/// Called by the loop when a registered descriptor is ready. Errors and hang-ups count as readable, so that the next read reports them. If
/// both read and write interest are off, a hang-up is reported once, and again when either is turned back on.
package protocol EventHandler: AnyObject {
    func ready(readable: Bool, writable: Bool)
}

/// Replaces the operating system for a simulated loop.
package protocol LoopSimulation: AnyObject {
    func readClock() -> UInt64
    func readWallClock() -> UInt64
    func randomNumber() -> UInt64
    /// Runs `task` later, after the worker's earlier tasks, and then iterates the loop.
    func run(on worker: Worker, _ task: @escaping () -> Void)
}

/// The bound of every queue between threads. Producers limit their work in flight to far less, so reaching it is a bug.
let threadQueueMax = 1 << 22

package final class EventLoop {
    package struct Registration: Equatable, Sendable {
        fileprivate var slot: UInt32
        fileprivate var generation: UInt32

        fileprivate var data: UInt64 { UInt64(generation) << 32 | UInt64(slot) }
    }

    private struct Slot {
        var handler: (any EventHandler)?
        var generation: UInt32
        var descriptor: Int32
        var bits: UInt32
        var isUrgent = false
    }

    /// Lets other threads post work to the loop. It may outlive the loop.
    package let mailbox: EventLoopMailbox

    let simulation: (any LoopSimulation)?
    private let epoll: Int32
    private var slots: [Slot] = []
    private var free: [UInt32] = []
    private var timers = TimerHeap()
    private var hooks: [() -> Void] = []
    private var afterwards: [() -> Void] = []
    /// The slots of the descriptors that were marked with `markUrgent`.
    private var urgent: [UInt32] = []
    /// Called at the end of each iteration with its duration in nanoseconds.
    package var observeIteration: ((UInt64) -> Void)?
    private var running = false
    /// The thread that is in `run`.
    private var owner: pthread_t?
    private var again = false
    /// The events from the last `epoll_wait` that have not been handled yet.
    private var reported = 0..<0
    /// The number of iterations started so far.
    package private(set) var iterations: UInt64 = 0
    /// The monotonic time at the start of this iteration. It is cheap to read and exact enough for timeouts.
    package private(set) var now: UInt64 = Clock.monotonic()

    package init() throws(SystemError) {
        simulation = nil
        epoll = epoll_create1(Int32(EPOLL_CLOEXEC))
        guard epoll >= 0 else { throw SystemError("epoll_create1") }
        mailbox = try EventLoopMailbox()
        let result = covey_epoll_control(epoll, EPOLL_CTL_ADD, mailbox.descriptor, EPOLLIN.rawValue, .max)
        guard result == 0 else { throw SystemError("epoll_ctl") }
    }

    /// A loop without descriptors. Its owner calls `iterate` whenever `nextIteration` is due.
    package init(simulation: any LoopSimulation) {
        (self.simulation, epoll, mailbox, now) = (simulation, -1, EventLoopMailbox(descriptor: -1), simulation.readClock())
    }

    deinit { if epoll >= 0 { close(epoll) } }

    /// Stops the process if the loop is running and the caller is on another thread. Entry points of the loop's objects call this.
    @inline(__always)
    package func assertOwner(file: StaticString = #fileID, line: UInt = #line) {
        invariant(owner == nil || owner == pthread_self(), "called on a thread that does not own this state", file: file, line: line)
    }

    // MARK: Descriptors

    /// Watches a descriptor until `deregister` is called. The loop keeps the handler alive until then.
    package func register(
        _ descriptor: Int32, readable: Bool = true, writable: Bool = false, _ handler: any EventHandler
    ) throws(SystemError) -> Registration {
        let bits = interest(readable, writable)
        let slot: UInt32
        if let reused = free.popLast() {
            slot = reused
        } else {
            slot = UInt32(slots.count)
            slots.append(Slot(handler: nil, generation: 0, descriptor: -1, bits: 0))
        }
        let registration = Registration(slot: slot, generation: slots[Int(slot)].generation)
        guard covey_epoll_control(epoll, EPOLL_CTL_ADD, descriptor, bits, registration.data) == 0 else {
            let error = SystemError("epoll_ctl")
            free.append(slot)
            throw error
        }
        slots[Int(slot)].handler = handler
        slots[Int(slot)].descriptor = descriptor
        slots[Int(slot)].bits = bits
        return registration
    }

    package func change(_ registration: Registration, readable: Bool, writable: Bool) {
        guard isCurrent(registration) else { return }
        let slot = slots[Int(registration.slot)]
        let bits = interest(readable, writable)
        guard bits != slot.bits else { return }
        slots[Int(registration.slot)].bits = bits
        _ = covey_epoll_control(epoll, EPOLL_CTL_MOD, slot.descriptor, bits, registration.data)
    }

    /// Marks a descriptor that is served in every iteration, even if others have to wait.
    package func markUrgent(_ registration: Registration) {
        guard isCurrent(registration), !slots[Int(registration.slot)].isUrgent else { return }
        slots[Int(registration.slot)].isUrgent = true
        urgent.append(registration.slot)
    }

    private func serveUrgent() {
        guard !urgent.isEmpty else { return }
        let slots = urgent
        var polled = slots.map { pollfd(fd: self.slots[Int($0)].descriptor, events: Int16(POLLIN), revents: 0) }
        guard unsafe poll(&polled, nfds_t(polled.count), 0) > 0 else { return }
        for (slot, response) in zip(slots, polled) where response.revents != 0 {
            // An earlier handler may have closed this descriptor.
            guard self.slots[Int(slot)].isUrgent, self.slots[Int(slot)].descriptor == response.fd else { continue }
            self.slots[Int(slot)].handler?.ready(readable: true, writable: false)
        }
    }

    /// Must be called before the descriptor is closed.
    package func deregister(_ registration: Registration) {
        guard isCurrent(registration) else { return }
        if slots[Int(registration.slot)].isUrgent { urgent.removeAll { $0 == registration.slot } }
        slots[Int(registration.slot)].isUrgent = false
        let slot = slots[Int(registration.slot)]
        _ = covey_epoll_control(epoll, EPOLL_CTL_DEL, slot.descriptor, 0, 0)
        slots[Int(registration.slot)].handler = nil
        slots[Int(registration.slot)].generation &+= 1
        free.append(registration.slot)
    }

    private func isCurrent(_ registration: Registration) -> Bool {
        slots[Int(registration.slot)].generation == registration.generation
            && slots[Int(registration.slot)].handler != nil
    }

    private func interest(_ readable: Bool, _ writable: Bool) -> UInt32 {
        // The kernel reports EPOLLHUP and EPOLLERR even when no events are requested. A handler that neither reads nor writes cannot
        // consume them, so level-triggered reports would make the loop spin.
        guard readable || writable else { return EPOLLONESHOT.rawValue }
        return (readable ? EPOLLIN.rawValue | EPOLLRDHUP.rawValue : 0) | (writable ? EPOLLOUT.rawValue : 0)
    }

    // MARK: Time

    /// The monotonic time, unlike `now` at this very moment. Code that is simulated takes time and randomness only from its loop.
    package func readClock() -> UInt64 { simulation?.readClock() ?? Clock.monotonic() }
    package func readWallClock() -> UInt64 { simulation?.readWallClock() ?? Clock.wall() }
    package func randomNumber() -> UInt64 { simulation?.randomNumber() ?? .random(in: .min ... .max) }

    /// Returns a function that reports whether this thread has waited for the disk since its previous call.
    package func makeDiskStallCheck() -> () -> Bool {
        if let simulation { return { simulation.randomNumber() % 3 == 0 } }
        var detector = DiskStallDetector()
        return { [self] in detector.hasStalled(turn: iterations) }
    }

    @discardableResult
    package func schedule(after nanoseconds: UInt64, _ body: @escaping () -> Void) -> TimerID {
        assertOwner()
        return timers.add(deadline: readClock() &+ nanoseconds, body)
    }

    package func cancel(_ timer: TimerID) { timers.cancel(timer) }

    // MARK: Iterations

    /// Adds a hook that runs at the end of every iteration. Hooks run in the order in which they were added.
    package func atEndOfIteration(_ hook: @escaping () -> Void) { hooks.append(hook) }

    /// Runs `body` once, last in this iteration. This allows long work in slices: if `body` calls this again, the next slice runs in the
    /// next iteration, which starts immediately.
    package func afterIteration(_ body: @escaping () -> Void) { afterwards.append(body) }

    /// Starts the next iteration immediately instead of waiting for an event.
    package func iterateAgain() { again = true }

    /// Runs `body` on the loop's thread. May be called from any thread; closures run in the order in which they were posted.
    package func post(_ body: @escaping @Sendable () -> Void) { mailbox.post(body) }

    /// Ends `run` after the current iteration. Must be called on the loop's thread.
    package func stop() { running = false }

    package func run() {
        running = true
        owner = pthread_self()
        defer { owner = nil }
        reported = 0..<0
        let events = UnsafeMutablePointer<epoll_event>.allocate(capacity: Self.eventsMax)
        defer { unsafe events.deallocate() }
        while running { unsafe runIteration(events) }
    }

    private func runIteration(_ events: UnsafeMutablePointer<epoll_event>) {
        if reported.isEmpty { reported = unsafe 0..<Int(max(epoll_wait(epoll, events, Int32(Self.eventsMax), waitMilliseconds()), 0)) }
        iterate { unsafe handle(events) }
    }

    /// Runs one iteration. `input` handles what has arrived, and returns whether other threads may have posted work.
    package func iterate(_ input: () -> Bool) {
        again = false
        iterations &+= 1
        now = readClock()
        if input() { for body in mailbox.drain() { body() } }
        while let body = timers.popDue(now: now) { body() }
        for hook in hooks { hook() }
        if !afterwards.isEmpty { runAfterwards() }
        if let observeIteration { observeIteration(readClock() &- now) }
    }

    /// When the next iteration is due, unless input or posted work arrives first.
    package var nextIteration: UInt64? { again ? 0 : timers.nextDeadline }

    /// Drops all timers, hooks and posted work, which may refer back to the loop.
    package func discardWork() {
        (timers, hooks, afterwards, observeIteration) = (TimerHeap(), [], [], nil)
        _ = mailbox.drain()
    }

    private func handle(_ events: UnsafeMutablePointer<epoll_event>) -> Bool {
        var posted = false
        while let i = reported.first {
            if i & 3 == 3, Clock.monotonic() &- now > Self.eventNanoseconds {
                // After a restart, hundreds of clients may connect at once. The remaining events are handled first in the next iteration:
                // calling `epoll_wait` again would favor the connections that were just served.
                serveUrgent()
                posted = true
                break
            }
            reported.removeFirst()
            let data = unsafe covey_event_data(events + i)
            if data == .max {
                posted = true
                continue
            }
            let slot = Int(UInt32(truncatingIfNeeded: data))
            guard slots[slot].generation == UInt32(data >> 32), let handler = slots[slot].handler else { continue }
            let bits = unsafe covey_event_bits(events + i)
            let broken = bits & (EPOLLERR.rawValue | EPOLLHUP.rawValue) != 0
            handler.ready(
                readable: broken || bits & (EPOLLIN.rawValue | EPOLLRDHUP.rawValue) != 0,
                writable: broken || bits & EPOLLOUT.rawValue != 0)
        }
        return posted
    }

    private static let eventsMax = 512
    /// The time budget for event handlers in one iteration. After it the hooks run, even if more descriptors are ready.
    private static let eventNanoseconds: UInt64 = 5_000_000

    private func runAfterwards() {
        let due = afterwards
        afterwards = []
        for body in due { body() }
        if !afterwards.isEmpty { again = true }
    }

    private func waitMilliseconds() -> Int32 {
        guard let deadline = nextIteration else { return -1 }
        let now = Clock.monotonic()
        if deadline <= now { return 0 }
        return Int32(clamping: (deadline - now + 999_999) / 1_000_000)
    }
}

/// A thread-safe queue of closures posted to an event loop. The loop runs all pending closures after a single wake-up.
package final class EventLoopMailbox: Sendable {
    let descriptor: Int32
    private let waiting = Mutex<[@Sendable () -> Void]>([])

    init() throws(SystemError) {
        descriptor = eventfd(0, Int32(EFD_NONBLOCK) | Int32(EFD_CLOEXEC))
        guard descriptor >= 0 else { throw SystemError("eventfd") }
    }

    fileprivate init(descriptor: Int32) { self.descriptor = descriptor }

    deinit { if descriptor >= 0 { close(descriptor) } }

    package func post(_ body: @escaping @Sendable () -> Void) {
        let first = waiting.withLock { queue in
            invariant(queue.count < threadQueueMax, "a producer does not limit what it posts")
            queue.append(body)
            return queue.count == 1
        }
        if first, descriptor >= 0 { _ = eventfd_write(descriptor, 1) }
    }

    fileprivate func drain() -> [@Sendable () -> Void] {
        var value: UInt64 = 0
        if descriptor >= 0 { _ = unsafe eventfd_read(descriptor, &value) }
        return waiting.withLock { queue in
            let all = queue
            queue = []
            return all
        }
    }
}
