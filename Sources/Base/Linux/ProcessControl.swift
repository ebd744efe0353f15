// The environment, standard streams and signal handling of this process.

import Glibc

package enum ProcessControl {
    package static func environment() -> [String] {
        var result: [String] = []
        var next = unsafe environ
        while let entry = unsafe next.pointee {
            result.append(unsafe String(cString: entry))
            unsafe next += 1
        }
        return result
    }

    package static func variable(_ name: String) -> String? {
        guard let value = unsafe getenv(name) else { return nil }
        return unsafe String(cString: value)
    }

    package static func write(_ text: String, to descriptor: Int32) {
        var rest = Array(text.utf8)[...]
        while !rest.isEmpty {
            let count = unsafe rest.withUnsafeBytes { unsafe Glibc.write(descriptor, $0.baseAddress, $0.count) }
            if count <= 0 { return }
            rest = rest.dropFirst(count)
        }
    }

    /// Writes a line to stderr.
    package static func printError(_ text: String) { write(text + "\n", to: STDERR_FILENO) }

    package static var processorCount: Int { sysconf(Int32(_SC_NPROCESSORS_ONLN)) }

    package static func close(_ descriptor: Int32) { _ = Glibc.close(descriptor) }

    /// Runs `work` while SIGTERM and SIGINT exit the process immediately. Use it for long startup work that is safe to interrupt anywhere.
    /// A handler is installed because PID 1 of a container ignores signals that have none.
    package static func withImmediateExitOnSignals<Result>(_ work: () -> Result) -> Result {
        let signals = [SIGTERM, SIGINT]
        var set = sigset_t()
        unsafe sigemptyset(&set)
        for number in signals {
            unsafe sigaddset(&set, number)
            signal(number) { _exit(128 + $0) }
        }
        unsafe pthread_sigmask(SIG_UNBLOCK, &set, nil)
        defer {
            unsafe pthread_sigmask(SIG_BLOCK, &set, nil)
            for number in signals { signal(number, SIG_DFL) }
        }
        return work()
    }

    /// Ends the process by the signal itself, so that the parent can see the cause.
    package static func terminateWithSignal(_ signal: Int32) {
        Glibc.signal(signal, SIG_DFL)
        var set = sigset_t()
        unsafe sigemptyset(&set)
        unsafe sigaddset(&set, signal)
        unsafe pthread_sigmask(SIG_UNBLOCK, &set, nil)
        raise(signal)
    }
}
