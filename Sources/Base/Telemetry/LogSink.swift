// Destinations for log lines: a descriptor, or a file opened for appending. The journal is in JournalSink.swift, rotation in
// RotatingFile.swift. A sink is called under the logger's lock and never throws, because the error could not be logged anywhere.

import Glibc
import Linux
import Primitives
import Synchronization

package protocol LogSink: Sendable {
    func write(_ record: LogRecord)
    func reopen()
    /// Must be called before the process ends.
    func finish()
}

extension LogSink {
    package func reopen() {}
    package func finish() {}
}

/// Writes to a descriptor that it does not own, usually stderr.
package final class FileDescriptorLogSink: LogSink {
    private let descriptor: Int32
    private let format: LogFormat
    private let writer: NonblockingLogWriter?

    package init(_ descriptor: Int32, _ format: LogFormat) {
        self.descriptor = descriptor
        self.format = format
        writer = NonblockingLogWriter(besides: descriptor) { format.line($0) }
    }

    package func write(_ record: LogRecord) {
        let line = format.line(record)
        if let writer { writer.write(line) } else { LogFile.writeAll(line, to: descriptor) }
    }

    package func finish() { writer?.finish() }
}

/// Appends to a file, which is created with mode 0600.
package final class FileLogSink: LogSink {
    private let path: String
    private let format: LogFormat
    private let descriptor: Atomic<Int32>

    package init(_ path: String, _ format: LogFormat) throws(SystemError) {
        self.path = path
        self.format = format
        descriptor = Atomic(try LogFile.open(path))
    }

    deinit { close(descriptor.load(ordering: .relaxed)) }

    package func write(_ record: LogRecord) {
        LogFile.writeAll(format.line(record), to: descriptor.load(ordering: .relaxed))
    }

    /// Reopens the file after an external rotation. If that fails, the old file stays in use.
    package func reopen() {
        do {
            let fresh = try LogFile.open(path)
            close(descriptor.exchange(fresh, ordering: .relaxed))
        } catch {
            LogFile.writeAll(Array("cannot reopen the log: \(error)\n".utf8), to: STDERR_FILENO)
        }
    }
}

enum LogFile {
    static func open(_ path: String) throws(SystemError) -> Int32 {
        try FileSystem.openDescriptor(path, O_WRONLY | O_CREAT | O_APPEND)
    }

    /// Writes all bytes. Returns false if some could not be written.
    @discardableResult static func writeAll(_ bytes: Bytes, to descriptor: Int32) -> Bool {
        unsafe bytes.withUnsafeBytes { buffer in
            var done = 0
            while done < buffer.count {
                let count = unsafe Glibc.write(descriptor, buffer.baseAddress! + done, buffer.count - done)
                if count < 0 && errno == EINTR { continue }
                if count <= 0 { return false }
                done += count
            }
            return true
        }
    }
}
