// Lets long work rest in the middle, wherever it is. It has a thread of its own, because only a thread can keep its calls and variables
// until it goes on. But it never runs beside its owner: one of the two works, and the other one waits.
//
//     owner   ... goOn() ~~~~~~~~~~~ false, serves others, goOn() ~~~~~~~~ true
//     work               ===== rest() ~~~~~~~~~~~~~~~~~~~~~~ ===== end
//
// So both may use the same data without locks, as long as neither leaves something half done when it hands over.
//
// Who waits keeps its processor awake for the time that a slice takes, and lets others use it. A processor that has gone to sleep in a
// virtual machine took up to 14 ms to wake, and there are two handovers for each slice.

import Primitives

import struct Synchronization.Atomic

// Safe to share: the two threads take turns, and whoever waits for its turn touches nothing.
@safe package final class AlternatingWork: @unchecked Sendable {
    private let toWork = Handover()
    private let toOwner = Handover()
    private var body: (() -> Void)?
    /// Whether it is the work's turn. Code that both call learns from it who calls.
    package private(set) var isWorking = false

    /// The work begins with the first `goOn`.
    package init(name: String, _ body: @escaping () -> Void) {
        self.body = body
        let thread = BackgroundThread(name: name) { [self] in
            toWork.wait()
            self.body?()
            self.body = nil
            toOwner.give()
        }
        thread.detach()
    }

    /// Lets the work go on until it rests or ends. True at the end. Must not be called after that.
    package func goOn() -> Bool {
        isWorking = true
        toWork.give()
        toOwner.wait()
        isWorking = false
        return body == nil
    }

    /// Called by the work: returns when the owner lets it go on.
    package func rest() {
        invariant(isWorking, "only the work itself rests")
        toOwner.give()
        toWork.wait()
    }
}

private final class Handover: Sendable {
    private static let awakeNanoseconds: UInt64 = 2_000_000

    private let queue = BlockingQueue<Void>()
    /// Only a hint: the queue decides.
    private let isGiven = Atomic(false)

    func give() {
        isGiven.store(true, ordering: .relaxed)
        queue.push(())
    }

    func wait() {
        let end = Clock.monotonic() + Self.awakeNanoseconds
        while !isGiven.load(ordering: .relaxed), Clock.monotonic() < end { BackgroundThread.giveWay() }
        _ = queue.takeAll()
        isGiven.store(false, ordering: .relaxed)
    }
}
