// Creates the log sinks for --log-outputs, --log-format and rotation. An output is `default`, `stderr`, `stdout`, `systemd/journal`, or a
// file path. `default` writes to stderr or, if stderr is connected to the journal, directly to the journal with structured fields.

import Glibc
import Linux
import Primitives

package struct LogSettings: Sendable, Equatable {
    package var level = LogLevel.info
    package var outputs = ["default"]
    package var format = LogFormat.json
    package var rotation: LogRotation?
    /// The SYSLOG_IDENTIFIER in the journal.
    package var identifier = "covey"

    package init() {}

    /// An invalid combination of log options. The message is the same as in etcd.
    package struct ValidationError: Error, Equatable, Sendable, CustomStringConvertible { package var description: String }

    /// Checks the combination of outputs without opening any.
    package func verify() throws(ValidationError) {
        if outputs.count > 1 {
            if outputs.contains("default") {
                throw ValidationError(description: "multi logoutput for \"default\" is not supported yet")
            }
            if outputs.contains(LogSettings.journal) {
                throw ValidationError(
                    description: "running with systemd/journal but other '--log-outputs' values "
                        + "(\(GoSliceFormatter.quoted(outputs))) are configured with 'default'; "
                        + "override 'default' value with something else")
            }
        }
        let files = outputs.filter { !LogSettings.special.contains($0) }
        if rotation != nil && (files.count != 1 || outputs.count != 1) {
            throw ValidationError(
                description: "--log-outputs requires a single file path when --log-rotate-config-json is defined")
        }
    }

    private static let journal = "systemd/journal"
    private static let special = ["default", "stderr", "stdout", journal]

    /// Opens all configured outputs.
    package func open() throws(SystemError) -> Logger {
        var sinks: [any LogSink] = []
        for output in outputs {
            switch output {
            case "default": sinks.append(standardSink())
            case "stderr": sinks.append(FileDescriptorLogSink(STDERR_FILENO, format))
            case "stdout": sinks.append(FileDescriptorLogSink(STDOUT_FILENO, format))
            case LogSettings.journal: sinks.append(journalSink(.json) ?? FileDescriptorLogSink(STDERR_FILENO, format))
            case "/dev/null": continue
            default:
                if let rotation {
                    sinks.append(try RotatingFileSink(output, format, rotation))
                } else {
                    sinks.append(try FileLogSink(output, format))
                }
            }
        }
        return Logger(level: level, outputs: sinks)
    }

    private func standardSink() -> any LogSink {
        if JournalStreamDetector.standardErrorIsJournal, let sink = journalSink(.plain) { return sink }
        return FileDescriptorLogSink(STDERR_FILENO, format)
    }

    /// Opens the journal sink; nil if there is no journal. As in etcd, the lines then go to stderr.
    private func journalSink(_ message: JournalSink.MessageFormat) -> JournalSink? {
        do { return try JournalSink(identifier: identifier, message: message) } catch { return nil }
    }
}

enum GoSliceFormatter {
    static func quoted(_ items: [String]) -> String {
        "[" + items.map { "\"\($0)\"" }.joined(separator: " ") + "]"
    }
}

/// Detects whether stderr is connected to the journal, by comparing its device and inode with JOURNAL_STREAM. They differ if stderr has
/// been redirected.
package enum JournalStreamDetector {
    package static var standardErrorIsJournal: Bool {
        guard let value = unsafe getenv("JOURNAL_STREAM") else { return false }
        var status = stat()
        guard unsafe fstat(STDERR_FILENO, &status) == 0 else { return false }
        return matches(unsafe String(cString: value), device: UInt64(status.st_dev), inode: UInt64(status.st_ino))
    }

    static func matches(_ value: String, device: UInt64, inode: UInt64) -> Bool {
        let parts = value.split(separator: ":").compactMap { UInt64($0) }
        return parts == [device, inode]
    }
}
