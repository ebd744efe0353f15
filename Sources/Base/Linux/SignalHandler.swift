// Delivers SIGTERM and SIGINT as events of a loop. Create it before any other thread, because threads inherit the blocked signals.
// SIGPIPE is ignored, so that a broken connection appears as a write error.

import CLinux
import Glibc

package final class SignalHandler: EventHandler {
    private let descriptor: Int32
    private let received: (Int32) -> Void

    package init(_ loop: EventLoop, _ signals: [Int32] = [SIGTERM, SIGINT], received: @escaping (Int32) -> Void) throws(SystemError) {
        self.received = received
        var set = sigset_t()
        unsafe sigemptyset(&set)
        for number in signals { unsafe sigaddset(&set, number) }
        unsafe pthread_sigmask(SIG_BLOCK, &set, nil)
        signal(SIGPIPE, SIG_IGN)
        descriptor = unsafe signalfd(-1, &set, Int32(SFD_NONBLOCK) | Int32(SFD_CLOEXEC))
        guard descriptor >= 0 else { throw SystemError("signalfd") }
        _ = try loop.register(descriptor, self)
    }

    /// For a daemon. SIGHUP never ends one, because certificate and log rotation hooks send it to all hosts at once.
    package convenience init(_ loop: EventLoop, reload: @escaping () -> Void, stop: @escaping (Int32) -> Void) throws(SystemError) {
        try self.init(loop, [SIGTERM, SIGINT, SIGHUP]) { $0 == SIGHUP ? reload() : stop($0) }
    }

    deinit { close(descriptor) }

    package func ready(readable: Bool, writable: Bool) {
        var info = signalfd_siginfo()
        while unsafe read(descriptor, &info, MemoryLayout<signalfd_siginfo>.size) > 0 { received(Int32(info.ssi_signo)) }
    }
}
