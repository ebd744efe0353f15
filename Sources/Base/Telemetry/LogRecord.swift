// A log event: a level, a message and named values. The values are typed, so that JSON output has real numbers and arrays.

import CLI
import JSON
import Primitives

package enum LogFieldValue: Sendable, Equatable {
    case text(String)
    case integer(Int64)
    case unsigned(UInt64)
    case number(Double)
    case bool(Bool)
    case texts([String])
    /// A duration in nanoseconds, written as "900ms".
    case duration(Int64)
    case json(JSONValue)
    case null

    /// Replaces a value that must not be shown.
    package static let redacted = LogFieldValue.text("***")

    package static func id(_ id: MemberID) -> LogFieldValue { .text(id.description) }
    package static func id(_ id: ClusterID) -> LogFieldValue { .text(id.description) }
    package static func error(_ error: any Error) -> LogFieldValue { .text("\(error)") }
    package static func integer(_ value: some FixedWidthInteger) -> LogFieldValue {
        Int64(exactly: value).map { .integer($0) } ?? .unsigned(UInt64(truncatingIfNeeded: value))
    }

    /// The value as human-readable text, without quotes.
    package var plain: String {
        switch self {
        case .text(let value): value
        case .integer(let value): String(value)
        case .unsigned(let value): String(value)
        case .number(let value): "\(value)"
        case .bool(let value): value ? "true" : "false"
        case .texts(let values): values.joined(separator: ",")
        case .duration(let value): GoDuration.format(value)
        case .json(let value): value.text()
        case .null: "null"
        }
    }

    func write(to writer: inout JSONWriter) {
        switch self {
        case .text(let value): writer.string(value)
        case .integer(let value): writer.number(value)
        case .unsigned(let value): writer.number(value)
        case .number(let value): writer.literal(MetricValueFormatter.text(value))
        case .bool(let value): writer.bool(value)
        case .duration(let value): writer.string(GoDuration.format(value))
        case .json(let value): writer.value(value)
        case .null: writer.null()
        case .texts(let values):
            writer.beginArray()
            for value in values { writer.string(value) }
            writer.endArray()
        }
    }
}

extension LogFieldValue: ExpressibleByStringInterpolation, ExpressibleByIntegerLiteral, ExpressibleByBooleanLiteral {
    package init(stringLiteral value: String) { self = .text(value) }
    package init(integerLiteral value: Int64) { self = .integer(value) }
    package init(booleanLiteral value: Bool) { self = .bool(value) }
}

package struct LogRecord: Sendable {
    package var level: LogLevel
    /// Nanoseconds since 1970.
    package var time: UInt64
    /// The component that logs, such as "raft"; empty for the root logger.
    package var logger: String
    /// The source file, as `Module/File.swift`.
    package var file: String
    package var line: UInt
    package var message: String
    package var fields: [(name: String, value: LogFieldValue)]
    /// The journal's MESSAGE_ID, if the record is a `JournalMessage`.
    package var messageID: String?

    package init(
        level: LogLevel, time: UInt64, logger: String = "", file: String, line: UInt, message: String,
        fields: [(name: String, value: LogFieldValue)] = []
    ) {
        self.level = level
        self.time = time
        self.logger = logger
        self.file = file
        self.line = line
        self.message = message
        self.fields = fields
    }
}
