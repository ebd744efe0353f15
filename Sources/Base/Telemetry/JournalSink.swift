// Sends log lines to systemd's journal in its native protocol. A level becomes a priority, and every field of a record can be
// searched: journalctl COVEY_MEMBER_ID=8e9e05c52164694d.

import Glibc
import Linux
import Primitives

package final class JournalSink: LogSink {
    package static let defaultSocket = "/run/systemd/journal/socket"
    /// With the usual kernel settings, larger datagrams are refused. Longer messages are truncated and marked as such.
    package static let messageBytesMax = 128 * 1024

    /// The format of the journal's MESSAGE field: etcd's JSON line, human-readable text, or the message without its fields.
    package enum MessageFormat: Sendable { case json, plain, bare }

    private let writer: NonblockingLogWriter
    private let identifier: String
    private let message: MessageFormat

    /// Fails if the journal is not listening on the socket.
    package init(
        identifier: String, message: MessageFormat, path: String = JournalSink.defaultSocket
    ) throws(SystemError) {
        guard let target = SocketAddress.unix(path) else { throw SystemError("connect", path, code: ENAMETOOLONG) }
        let descriptor = Glibc.socket(AF_UNIX, Int32(SOCK_DGRAM.rawValue) | Int32(SOCK_CLOEXEC.rawValue), 0)
        guard descriptor >= 0 else { throw SystemError("socket", path) }
        let result = unsafe target.withSockaddr { pointer, length in
            unsafe Glibc.connect(descriptor, pointer.assumingMemoryBound(to: sockaddr.self), length)
        }
        if result != 0 {
            let error = SystemError("connect", path)
            close(descriptor)
            throw error
        }
        self.identifier = identifier
        self.message = message
        writer = NonblockingLogWriter(socket: descriptor) { JournalSink.datagram($0, identifier, message, limit: 8 * 1024) }
    }

    package func write(_ record: LogRecord) {
        if writer.write(JournalSink.datagram(record, identifier, message, limit: JournalSink.messageBytesMax)) { return }
        // Retry without fields and with an 8 KiB limit, which is below the kernel's datagram limit on any machine.
        if writer.write(JournalSink.datagram(record, identifier, message, limit: 8 * 1024, fields: false)) { return }
        FileDescriptorLogSink(STDERR_FILENO, .json).write(record)
    }

    package func finish() { writer.finish() }

    /// Encodes a record as `NAME=value` lines. A value with a line break is length-prefixed instead, as the journal protocol requires.
    private static func datagram(
        _ record: LogRecord, _ identifier: String, _ message: MessageFormat, limit: Int, fields: Bool = true
    ) -> Bytes {
        var text =
            switch message {
            case .json: String(decoding: LogFormat.json.line(record).dropLast(), as: UTF8.self)
            case .plain: LogFormat.plain(record)
            case .bare: record.message
            }
        if text.utf8.count > limit {
            text = String(decoding: text.utf8.prefix(limit), as: UTF8.self) + "... (\(text.utf8.count) bytes, cut)"
        }
        var out: Bytes = []
        append("MESSAGE", text, to: &out)
        if let id = record.messageID { append("MESSAGE_ID", id, to: &out) }
        append("PRIORITY", String(record.level.priority), to: &out)
        append("SYSLOG_IDENTIFIER", identifier, to: &out)
        append("CODE_FILE", record.file, to: &out)
        append("CODE_LINE", String(record.line), to: &out)
        append("PACKAGE", record.logger.isEmpty ? identifier : record.logger, to: &out)
        if fields {
            for field in record.fields { append("COVEY_" + fieldName(field.name), field.value.plain, to: &out) }
        }
        return out
    }

    /// The journal allows A-Z, 0-9 and underscores, and at most 64 characters.
    private static func fieldName(_ name: String) -> String {
        let safe = name.uppercased().map { $0.isASCII && ($0.isLetter || $0.isNumber) ? $0 : "_" }
        return String(safe.prefix(58))
    }

    private static func append(_ name: String, _ value: String, to out: inout Bytes) {
        out += name.utf8
        if value.utf8.contains(0x0a) {
            out.append(0x0a)
            let count = UInt64(value.utf8.count)
            for shift in stride(from: UInt64(0), to: 64, by: 8) {
                out.append(UInt8(truncatingIfNeeded: count >> shift))
            }
        } else {
            out.append(0x3d)
        }
        out += value.utf8
        out.append(0x0a)
    }
}
