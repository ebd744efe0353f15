// Turns a log record into a line. JSON lines have the field names and the order of etcd's zap lines, because tools match them:
//
//     {"level":"info","ts":"2026-11-21T02:33:20.778Z","logger":"raft","caller":"Server/Boot.swift:12","msg":"...","k":1}
//
// The console format has the same facts separated by tabs, with the fields as one JSON object at the end.

import Glibc
import JSON
import Primitives

package enum LogFormat: String, Sendable {
    case json, console

    /// Formats the record as one line, including the line break.
    package func line(_ record: LogRecord) -> Bytes {
        switch self {
        case .json: LogFormat.jsonLine(record)
        case .console: LogFormat.consoleLine(record)
        }
    }

    private static func jsonLine(_ record: LogRecord) -> Bytes {
        var writer = JSONWriter()
        writer.beginObject()
        writer.name("level")
        writer.string(record.level.name)
        writer.name("ts")
        writer.string(LogTimestampFormatter.text(record.time))
        if !record.logger.isEmpty {
            writer.name("logger")
            writer.string(record.logger)
        }
        writer.name("caller")
        writer.string("\(record.file):\(record.line)")
        writer.name("msg")
        writer.string(record.message)
        for field in record.fields {
            writer.name(field.name)
            field.value.write(to: &writer)
        }
        writer.endObject()
        return writer.bytes + [0x0a]
    }

    private static func consoleLine(_ record: LogRecord) -> Bytes {
        var parts = [LogTimestampFormatter.text(record.time), record.level.name]
        if !record.logger.isEmpty { parts.append(record.logger) }
        parts += ["\(record.file):\(record.line)", record.message]
        if !record.fields.isEmpty {
            var writer = JSONWriter()
            writer.beginObject()
            for field in record.fields {
                writer.name(field.name)
                field.value.write(to: &writer)
            }
            writer.endObject()
            parts.append(String(decoding: writer.bytes, as: UTF8.self))
        }
        return Array(parts.joined(separator: "\t").utf8) + [0x0a]
    }

    /// Formats the record for a terminal or the journal: the message, followed by `name=value` for each field.
    package static func plain(_ record: LogRecord) -> String {
        var text = record.logger.isEmpty ? "" : record.logger + ": "
        text += record.message
        for field in record.fields {
            let value = field.value.plain
            text += " \(field.name)=" + (value.contains(" ") || value.isEmpty ? "\"\(value)\"" : value)
        }
        return text
    }
}

package enum LogTimestampFormatter {
    /// Local time with milliseconds. The zone is written as `Z` or `+0800`.
    package static func text(_ nanoseconds: UInt64) -> String {
        let time = ZonedTime(nanoseconds, local: true)
        return "\(time.date)T\(time.clock(":")).\(pad(Int(nanoseconds / 1_000_000 % 1000), 3))\(time.zone)"
    }

    /// The time in the names of rotated files, without a colon or a zone.
    package static func fileName(_ nanoseconds: UInt64, local: Bool) -> String {
        let time = ZonedTime(nanoseconds, local: local)
        return "\(time.date)T\(time.clock("-")).\(pad(Int(nanoseconds / 1_000_000 % 1000), 3))"
    }

    fileprivate static func pad(_ value: Int, _ digits: Int) -> String {
        let text = String(value)
        return String(repeating: "0", count: max(0, digits - text.count)) + text
    }
}

/// A calendar date and time, in this machine's time zone or in UTC.
private struct ZonedTime {
    var year, month, day, hour, minute, second, offset: Int

    init(_ nanoseconds: UInt64, local: Bool) {
        var seconds = time_t(nanoseconds / 1_000_000_000)
        var parts = unsafe tm()
        if local { unsafe localtime_r(&seconds, &parts) } else { unsafe gmtime_r(&seconds, &parts) }
        unsafe (year, month, day) = (Int(parts.tm_year) + 1900, Int(parts.tm_mon) + 1, Int(parts.tm_mday))
        unsafe (hour, minute, second) = (Int(parts.tm_hour), Int(parts.tm_min), Int(parts.tm_sec))
        unsafe offset = parts.tm_gmtoff
    }

    var date: String { "\(LogTimestampFormatter.pad(year, 4))-\(LogTimestampFormatter.pad(month, 2))-\(LogTimestampFormatter.pad(day, 2))" }

    func clock(_ separator: String) -> String {
        [hour, minute, second].map { LogTimestampFormatter.pad($0, 2) }.joined(separator: separator)
    }

    var zone: String {
        if offset == 0 { return "Z" }
        let minutes = abs(offset) / 60
        return (offset < 0 ? "-" : "+") + LogTimestampFormatter.pad(minutes / 60, 2) + LogTimestampFormatter.pad(minutes % 60, 2)
    }
}
