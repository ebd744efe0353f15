// Reports which seed failed, even when an invariant of the core has stopped the process. The line is prepared before the run, and
// the signal handler writes it.

import Glibc

enum FailureReporter {
    /// Written by one thread, read by it or by its signal handler.
    nonisolated(unsafe) private static var line: [CChar] = []

    static func begin(seed: UInt64, breakage: InjectedBug?) {
        let rule = breakage.map { " --break \($0.rawValue)" } ?? ""
        unsafe line = Array("seed \(seed) FAILED\nreplay: covey-sim --seed \(seed)\(rule) --verbose\n".utf8CString.dropLast())
    }

    static func fail(_ what: String) -> Never {
        print(what)
        fflush(nil)
        writeLine()
        _exit(1)
    }

    static func catchCrashes() {
        for signalNumber in [SIGILL, SIGTRAP, SIGABRT, SIGSEGV, SIGBUS] {
            signal(signalNumber) { _ in
                FailureReporter.writeLine()
                _exit(1)
            }
        }
    }

    private static func writeLine() {
        unsafe line.withUnsafeBufferPointer { _ = unsafe write(1, $0.baseAddress, $0.count) }
    }
}
