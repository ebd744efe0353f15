// Runs all tasks of one simulation on the calling thread, in a fixed order and in virtual time.

import Primitives

/// The simulation has one thread, so its state needs no locks.
final class Scheduler: TaskExecutor, @unchecked Sendable {
    /// Nanoseconds.
    private(set) var now: UInt64 = 1_000_000_000
    private var jobs: [(job: UnownedJob, thread: SimulatedThread?)] = []
    /// The latest first.
    private var timers: [(time: UInt64, action: () -> Void)] = []

    func enqueue(_ job: consuming ExecutorJob) { jobs.append((UnownedJob(job), nil)) }

    fileprivate func enqueue(_ job: UnownedJob, on thread: SimulatedThread) { jobs.append((job, thread)) }

    func after(_ delay: Duration, _ action: @escaping () -> Void) {
        let time = now + UInt64(delay.components.seconds) * 1_000_000_000 + UInt64(delay.components.attoseconds / 1_000_000_000)
        var index = timers.count
        while index > 0, timers[index - 1].time <= time { index -= 1 }
        timers.insert((time, action), at: index)
    }

    func sleep(_ delay: Duration) async {
        await withUnsafeContinuation { continuation in after(delay) { continuation.resume() } }
    }

    func spawn(_ body: @escaping @Sendable () async -> Void) { Task(executorPreference: self, operation: body) }

    /// Returns when nothing is left to do.
    func run() {
        while true {
            var next = 0
            while next < jobs.count {
                let (job, thread) = jobs[next]
                if let thread {
                    job.runSynchronously(isolatedTo: thread.asUnownedSerialExecutor(), taskExecutor: asUnownedTaskExecutor())
                } else {
                    job.runSynchronously(on: asUnownedTaskExecutor())
                }
                next += 1
            }
            jobs.removeAll(keepingCapacity: true)
            guard let timer = timers.popLast() else { return }
            now = timer.time
            timer.action()
        }
    }
}

/// The thread of an actor, whose jobs take their turn with all others.
final class SimulatedThread: SerialExecutor {
    private let scheduler: Scheduler

    init(_ scheduler: Scheduler) { self.scheduler = scheduler }

    func enqueue(_ job: consuming ExecutorJob) { scheduler.enqueue(UnownedJob(job), on: self) }

    /// No two jobs run at the same time.
    func checkIsolated() {}
}

struct Dice {
    private var generator: SeededRandom

    init(state seed: UInt64) { generator = SeededRandom(seed: seed) }

    mutating func next() -> UInt64 { generator.next() }
    mutating func below(_ limit: Int) -> Int { Int(next() % UInt64(limit)) }
    mutating func oneIn(_ count: Int) -> Bool { below(count) == 0 }
    mutating func pick<Element>(_ list: [Element]) -> Element? { list.isEmpty ? nil : list[below(list.count)] }
}
