// Runs blocking code outside the cooperative thread pool.

import Inventory
import Linux
import Primitives

/// Runs blocking code on a thread of its own, because the threads of tasks must not block.
package func runBlocking<Value: Sendable>(_ body: @escaping @Sendable () -> Value) async -> Value {
    await withCheckedContinuation { continuation in
        BackgroundThread(name: "handshake") { continuation.resume(returning: body()) }.detach()
    }
}

/// Work that runs on its own thread while the caller continues.
package final class BackgroundWork: Sendable {
    private final class Outcome: Sendable { let value = Mutex<Result<Void, any Error>>(.success(())) }

    private let outcome: Outcome
    private let thread: BackgroundThread

    package init(_ name: String, _ body: @escaping @Sendable () throws -> Void) {
        let outcome = Outcome()
        self.outcome = outcome
        thread = BackgroundThread(name: name) {
            let result = Result { try body() }
            outcome.value.withLock { $0 = result }
        }
    }

    /// True once it has ended with an error.
    package var hasFailed: Bool { outcome.value.withLock { if case .failure = $0 { true } else { false } } }

    /// Waits for its end, and throws what it threw. Must be called once.
    package func wait() throws {
        thread.join()
        try outcome.value.withLock { $0 }.get()
    }
}

extension Array where Element: Sendable {
    /// Runs `body` for all elements at once, each on a thread of its own that has ended when this returns.
    package func mapOnThreads<Value: Sendable>(_ body: @escaping @Sendable (Element) throws -> Value) -> [Result<Value, any Error>] {
        let results = BlockingQueue<(index: Int, result: Result<Value, any Error>)>()
        let threads = enumerated().map { index, element in
            BackgroundThread(name: "host") { results.push((index, Result { try body(element) })) }
        }
        for thread in threads { thread.join() }
        return isEmpty ? [] : (results.takeAll() ?? []).sorted { $0.index < $1.index }.map(\.result)
    }
}

/// Waits for asynchronous work on a thread that has nothing else to do. It must not be called from a task.
package func blockOn<Value: Sendable, Failure: Error>(_ body: @escaping @Sendable () async throws(Failure) -> Value) throws(Failure)
    -> Value
{
    let queue = BlockingQueue<Result<Value, Failure>>()
    Task {
        do throws(Failure) { queue.push(.success(try await body())) } catch { queue.push(.failure(error)) }
    }
    guard let result = queue.takeAll()?.first else { unreachable("the queue is not closed") }
    return try result.get()
}

/// Gives an actor a thread of its own, so that its work may block.
package final class ThreadExecutor: SerialExecutor {
    private let jobs = BlockingQueue<@Sendable () -> Void>()

    package init(name: String) {
        BackgroundThread(name: name) { [jobs] in
            while let batch = jobs.takeAll() { for job in batch { job() } }
        }.detach()
    }

    deinit { jobs.close() }

    package func enqueue(_ job: consuming ExecutorJob) {
        let job = UnownedJob(job)
        // The closure keeps this executor alive while the job runs.
        jobs.push { unsafe job.runSynchronously(on: self.asUnownedSerialExecutor()) }
    }
}
