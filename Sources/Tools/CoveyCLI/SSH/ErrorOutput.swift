// Collects the end of a remote command's error output, in bounded memory, and reports that the command is still running.

import Glibc
import IO
import Linux
import Rules

final class ErrorOutput: Sendable {
    /// The descriptor for the command's stderr.
    let writeEnd: Int32
    private let readEnd: Int32
    private let hasEnded = BlockingQueue<Void>()
    private let tail = Tail()

    private final class Tail: Sendable { let bytes = Mutex<[UInt8]>([]) }

    /// The reason for a failure comes last, after whatever the login has printed.
    private static let tailMax = 2_000

    /// `host` is nil if the caller reports the progress.
    init(waitingFor host: String?) throws(SystemError) {
        // Unlike a pipe, a socket can be ended while a persistent SSH connection still has it open.
        var ends: [Int32] = [-1, -1]
        guard unsafe socketpair(AF_UNIX, Int32(SOCK_STREAM.rawValue | SOCK_CLOEXEC.rawValue), 0, &ends) == 0 else {
            throw SystemError("socketpair")
        }
        (readEnd, writeEnd) = (ends[0], ends[1])
        BackgroundThread.detach(name: "errors") { [readEnd, tail, hasEnded] in
            Self.collect(from: readEnd, into: tail, host)
            hasEnded.close()
        }
    }

    private static func collect(from descriptor: Int32, into tail: Tail, _ host: String?) {
        var buffer = [UInt8](repeating: 0, count: 65_536)
        var reporter = WaitReporter(since: Clock.monotonic())
        while true {
            if let host, let line = reporter.line("a command on \(host)", at: Clock.monotonic()) { TerminalOutput.error(line + "\n") }
            var entry = pollfd(fd: descriptor, events: Int16(POLLIN), revents: 0)
            guard unsafe poll(&entry, 1, 250) > 0 else { continue }
            let count = unsafe read(descriptor, &buffer, buffer.count)
            if count < 0, errno == EINTR { continue }
            guard count > 0 else { return }
            tail.bytes.withLock { $0 = Array(($0 + buffer[..<count]).suffix(tailMax)) }
        }
    }

    /// Returns the last lines. Must be called exactly once, after the command has ended.
    func finish() -> [Substring] {
        shutdown(readEnd, Int32(SHUT_RD))
        _ = hasEnded.takeAll()
        close(readEnd)
        close(writeEnd)
        return String(decoding: tail.bytes.withLock { $0 }, as: UTF8.self).split(whereSeparator: \.isNewline)
    }
}
