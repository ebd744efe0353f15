// A background thread for long work. Results are delivered on the loop that submitted the work.

import Primitives

package final class Worker {
    private let queue = BlockingQueue<@Sendable () -> Void>()
    private let thread: BackgroundThread

    /// `isLowPriority`: run at low priority.
    /// `yieldsBetweenTasks`: yield the CPU between tasks. Otherwise the kernel could run many short tasks for milliseconds while the WAL
    /// thread waits.
    package init(name: String, isLowPriority: Bool = false, yieldsBetweenTasks: Bool = false) {
        let queue = queue
        thread = BackgroundThread(name: name) {
            if isLowPriority { BackgroundThread.lowerPriority() }
            while let tasks = queue.takeAll() {
                for task in tasks {
                    if yieldsBetweenTasks { BackgroundThread.yieldCPU() }
                    task()
                }
            }
        }
    }

    deinit {
        queue.close()
        thread.join()
    }

    package func run<Result: Sendable>(
        _ loop: EventLoop, _ work: @escaping @Sendable () -> Result, _ done: @escaping (Result) -> Void
    ) {
        let mailbox = loop.mailbox
        let box = EventLoopBound(done)
        queue.push {
            let result = work()
            mailbox.post { box.value(result) }
        }
    }
}

/// Makes a value that is confined to the loop's thread `Sendable`, so that another thread can hold it and pass it back without using it.
package struct EventLoopBound<Value>: @unchecked Sendable {
    // Created and used only on the loop's thread. Other threads merely hold a reference.
    package let value: Value
    package init(_ value: Value) { self.value = value }
}
