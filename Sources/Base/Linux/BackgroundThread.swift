// A named thread that runs one function to completion, for work that blocks, such as disk I/O.

import CLinux
import Glibc

package final class BackgroundThread: Sendable {
    private let handle: pthread_t

    /// Starts the thread at once. The name appears in `top -H`, cut to fifteen characters.
    package init(name: String, _ body: @escaping @Sendable () -> Void) {
        let box = unsafe Unmanaged.passRetained(StartContext(name, body)).toOpaque()
        var handle = pthread_t()
        var status = EAGAIN
        // Linux also returns EAGAIN while another thread is in exec, as when a member restarts to repair its store.
        for _ in 0..<500 where status == EAGAIN {
            status = unsafe pthread_create(&handle, nil, { unsafe runThread($0) }, box)
            if status == EAGAIN { usleep(10_000) }
        }
        guard status == 0 else { fatalError("cannot start thread \(name): error \(status)") }
        self.handle = handle
    }

    /// Blocks until the thread has finished. Must be called at most once.
    package func join() { pthread_join(handle, nil) }

    /// Lets the thread free its resources when it ends. Call this once, instead of `join`.
    package func detach() { pthread_detach(handle) }

    /// Starts a thread that is never joined, and that takes no signals, so the process may set up their handling later.
    package static func detach(name: String, _ body: @escaping @Sendable () -> Void) {
        var all = sigset_t()
        var before = sigset_t()
        unsafe sigfillset(&all)
        // A fault must still reach the crash handler.
        for number in [SIGSEGV, SIGBUS, SIGILL, SIGTRAP, SIGFPE, SIGABRT] { unsafe sigdelset(&all, number) }
        unsafe pthread_sigmask(SIG_BLOCK, &all, &before)
        defer { unsafe pthread_sigmask(SIG_SETMASK, &before, nil) }
        BackgroundThread(name: name, body).detach()
    }

    /// Lowers the scheduling priority of the calling thread (nice 10), for work that is not urgent.
    package static func lowerPriority() {
        // On Linux this applies to the thread, not to the process. If it fails, the thread keeps its priority.
        _ = setpriority(__priority_which_t(PRIO_PROCESS.rawValue), 0, 10)
    }

    /// Yields the CPU once. The server's systemd unit permits this system call, but does not permit changing the priority.
    package static func yieldCPU() { sched_yield() }

    fileprivate final class StartContext {
        let name: String
        let body: @Sendable () -> Void

        init(_ name: String, _ body: @escaping @Sendable () -> Void) {
            self.name = name
            self.body = body
        }
    }
}

/// The thread's entry point. It takes back ownership of the boxed name and body.
private func runThread(_ argument: UnsafeMutableRawPointer?) -> UnsafeMutableRawPointer? {
    guard let argument = unsafe argument else { return nil }
    let start = unsafe Unmanaged<BackgroundThread.StartContext>.fromOpaque(argument).takeRetainedValue()
    unsafe covey_thread_name(String(start.name.prefix(15)))
    start.body()
    return nil
}
