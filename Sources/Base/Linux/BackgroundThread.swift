// A named thread that runs one function to its end, for helpers that block on a disk. Loops have threads of their own.

import CLinux
import Glibc

package final class BackgroundThread: Sendable {
    private let handle: pthread_t

    /// Starts the thread at once. The name appears in `top -H`, cut to fifteen characters.
    package init(name: String, _ body: @escaping @Sendable () -> Void) {
        let box = unsafe Unmanaged.passRetained(Start(name, body)).toOpaque()
        var handle = pthread_t()
        let status = unsafe pthread_create(&handle, nil, { unsafe runThread($0) }, box)
        guard status == 0 else { fatalError("cannot start thread \(name): error \(status)") }
        self.handle = handle
    }

    /// Waits for the end of the body. Must be called at most once.
    package func join() { pthread_join(handle, nil) }

    /// Nobody will wait for the thread, so it frees itself. Call this once, instead of `join`.
    package func detach() { pthread_detach(handle) }

    /// From now on the calling thread runs only when others leave the processor free. For work that can wait.
    package static func yieldToOthers() {
        // On Linux this applies to the thread, not to the process. If it fails, the thread keeps its priority.
        _ = setpriority(__priority_which_t(PRIO_PROCESS.rawValue), 0, 10)
    }

    /// Lets a thread that waits for this processor go first, once. The server's unit allows this, but no change of priority.
    package static func giveWay() { sched_yield() }

    fileprivate final class Start {
        let name: String
        let body: @Sendable () -> Void

        init(_ name: String, _ body: @escaping @Sendable () -> Void) {
            self.name = name
            self.body = body
        }
    }
}

/// The one place where a thread gets back what it was started with.
private func runThread(_ argument: UnsafeMutableRawPointer?) -> UnsafeMutableRawPointer? {
    guard let argument = unsafe argument else { return nil }
    let start = unsafe Unmanaged<BackgroundThread.Start>.fromOpaque(argument).takeRetainedValue()
    unsafe covey_thread_name(String(start.name.prefix(15)))
    start.body()
    return nil
}
