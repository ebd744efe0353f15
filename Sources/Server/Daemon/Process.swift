// Reads the environment, files and other facts about this process.

import Glibc

enum Process {
    static func environment() -> [String] {
        var result: [String] = []
        var next = unsafe environ
        while let entry = unsafe next.pointee {
            result.append(unsafe String(cString: entry))
            unsafe next += 1
        }
        return result
    }

    static func variable(_ name: String) -> String? {
        guard let value = unsafe getenv(name) else { return nil }
        return unsafe String(cString: value)
    }

    static func read(_ path: String) -> Result<[UInt8], ServerCommandLine.FileUnreadable> {
        let file = unsafe fopen(path, "r")
        guard let file = unsafe file else {
            return .failure(ServerCommandLine.FileUnreadable(unsafe String(cString: strerror(errno)).lowercased()))
        }
        defer { unsafe fclose(file) }
        var bytes: [UInt8] = []
        var buffer = [UInt8](repeating: 0, count: 65536)
        while true {
            let count = unsafe fread(&buffer, 1, buffer.count, file)
            if count == 0 { return .success(bytes) }
            bytes += buffer[..<count]
        }
    }

    static func write(_ text: String, to descriptor: Int32) {
        var rest = Array(text.utf8)[...]
        while !rest.isEmpty {
            let count = unsafe rest.withUnsafeBytes { unsafe Glibc.write(descriptor, $0.baseAddress, $0.count) }
            if count <= 0 { return }
            rest = rest.dropFirst(count)
        }
    }

    static func close(_ descriptor: Int32) { _ = Glibc.close(descriptor) }

    /// For long work before the loop runs that can be interrupted anywhere without harm. Signals end the process at once. They need
    /// a handler, because the first process of a container ignores signals without one.
    static func endedBySignals<Result>(_ work: () -> Result) -> Result {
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
    static func endBy(_ signal: Int32) {
        Glibc.signal(signal, SIG_DFL)
        var set = sigset_t()
        unsafe sigemptyset(&set)
        unsafe sigaddset(&set, signal)
        unsafe pthread_sigmask(SIG_UNBLOCK, &set, nil)
        raise(signal)
    }
}
