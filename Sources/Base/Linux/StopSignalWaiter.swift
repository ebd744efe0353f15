// Catches SIGINT and SIGTERM for a command that must clean up before it exits. Create it before starting any other thread, because threads
// inherit the signal mask.

import CLinux
import Glibc

package struct StopSignalWaiter: Sendable {
    /// Blocks both signals for this thread and for those that it starts.
    package init() {
        var set = StopSignalWaiter.set
        unsafe pthread_sigmask(SIG_BLOCK, &set, nil)
    }

    /// Blocks the calling thread until one of the two signals arrives.
    package func wait() -> Int32 {
        var set = StopSignalWaiter.set
        var signal: Int32 = 0
        while unsafe sigwait(&set, &signal) != 0 {}
        return signal
    }

    private static var set: sigset_t {
        var set = sigset_t()
        unsafe sigemptyset(&set)
        unsafe sigaddset(&set, SIGINT)
        unsafe sigaddset(&set, SIGTERM)
        return set
    }
}
