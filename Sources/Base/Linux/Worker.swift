// A background thread for long work. Results are delivered on the loop that submitted the work.

import Primitives

package final class Worker {
    private let name: String
    private let isLowPriority: Bool
    private let yieldsBetweenTasks: Bool
    private let queue = BlockingQueue<@Sendable () -> Void>()
    /// Started by the first task.
    private var thread: BackgroundThread?

    /// `yieldsBetweenTasks`: yield the CPU between tasks. Otherwise the kernel could run many short tasks for milliseconds while the WAL
    /// thread waits.
    package init(name: String, isLowPriority: Bool = false, yieldsBetweenTasks: Bool = false) {
        (self.name, self.isLowPriority, self.yieldsBetweenTasks) = (name, isLowPriority, yieldsBetweenTasks)
    }

    deinit {
        queue.close()
        thread?.join()
    }

    package func run<Result: Sendable>(
        _ loop: EventLoop, _ work: @escaping @Sendable () -> Result, _ done: @escaping (Result) -> Void
    ) {
        let callback = LoopCallback<Result>(loop)
        callback.handler = done
        if let simulation = loop.simulation { return simulation.run(on: self) { callback(work(), isLast: true) } }
        queue.push { callback(work(), isLast: true) }
        guard thread == nil else { return }
        thread = BackgroundThread(name: name) { [queue, isLowPriority, yieldsBetweenTasks] in
            if isLowPriority { BackgroundThread.lowerPriority() }
            while let tasks = queue.takeAll() {
                for task in tasks {
                    if yieldsBetweenTasks { BackgroundThread.yieldCPU() }
                    task()
                }
            }
        }
    }
}

/// A function that any thread may call, and whose handler runs on a loop.
// Sendable: only the loop's thread accesses the handler.
package final class LoopCallback<Value: Sendable>: @unchecked Sendable {
    package var handler: ((Value) -> Void)?
    private let mailbox: EventLoopMailbox

    package init(_ loop: EventLoop) { mailbox = loop.mailbox }

    /// `isLast`: release the handler on the loop's thread, so that what it captures is not deallocated on the caller's.
    package func callAsFunction(_ value: Value, isLast: Bool = false) {
        mailbox.post { [self] in (isLast ? handler.take() : handler)?(value) }
    }
}

/// Makes a value that is confined to the loop's thread `Sendable`, so that another thread can hold it and pass it back without using it.
// Sendable: the value is created and used only on the loop's thread.
package struct EventLoopBound<Value>: @unchecked Sendable {
    package let value: Value
    package init(_ value: Value) { self.value = value }
}
