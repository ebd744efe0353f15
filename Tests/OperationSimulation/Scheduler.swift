// Runs all tasks of one simulation on the calling thread, in a fixed order and in virtual time.

import Primitives

/// The simulation has one thread, so its state needs no locks.
final class Scheduler: TaskExecutor, @unchecked Sendable {
    /// Nanoseconds.
    private(set) var now: UInt64 = 1_000_000_000
    private var jobs: [UnownedJob] = []
    /// The latest first.
    private var timers: [(time: UInt64, action: () -> Void)] = []

    func enqueue(_ job: consuming ExecutorJob) { jobs.append(UnownedJob(job)) }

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
                jobs[next].runSynchronously(on: asUnownedTaskExecutor())
                next += 1
            }
            jobs.removeAll(keepingCapacity: true)
            guard let timer = timers.popLast() else { return }
            now = timer.time
            timer.action()
        }
    }
}

struct Dice {
    private var generator: SeededRandom

    init(state seed: UInt64) { generator = SeededRandom(seed: seed) }

    mutating func next() -> UInt64 { generator.next() }
    mutating func below(_ limit: Int) -> Int { Int(next() % UInt64(limit)) }
    mutating func oneIn(_ count: Int) -> Bool { below(count) == 0 }
    mutating func pick<Element>(_ list: [Element]) -> Element? { list.isEmpty ? nil : list[below(list.count)] }
}
