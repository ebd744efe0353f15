// The structured logger:
//
//     log.info("serving client traffic insecurely", ["address": "\(address)", "connections": .integer(count)])
//
// When a level is off, no part of its lines is built: message and fields are autoclosures, and the check is one relaxed load. Each
// line is one write under one lock, so lines of several threads never mix. When identical lines (same level and message) exceed a
// hundred a second, only every hundredth of them is written.

import Glibc
import Linux
import Primitives

import struct Synchronization.Atomic

package final class Logger: Sendable {
    private let core: SharedLoggerState
    private let name: String
    private let base: [(name: String, value: LogFieldValue)]

    package init(level: LogLevel, outputs: [any LogSink], sampling: Bool = true) {
        core = SharedLoggerState(level: level, outputs: outputs, sampling: sampling)
        name = ""
        base = []
    }

    private init(_ core: SharedLoggerState, _ name: String, _ base: [(name: String, value: LogFieldValue)]) {
        self.core = core
        self.name = name
        self.base = base
    }

    /// A logger that writes nothing.
    package static let silent = Logger(level: .fatal, outputs: [])

    /// Returns a child logger for one component, with a name and with fields that are added to every line.
    package func named(_ name: String, _ fields: KeyValuePairs<String, LogFieldValue> = [:]) -> Logger {
        let full = self.name.isEmpty || name.isEmpty ? self.name + name : self.name + "." + name
        return Logger(core, full, base + fields.map { ($0.key, $0.value) })
    }

    package var level: LogLevel {
        get { LogLevel(rawValue: core.level.load(ordering: .relaxed)) ?? .info }
        set { core.level.store(newValue.rawValue, ordering: .relaxed) }
    }

    @inline(__always)
    package func isOn(_ level: LogLevel) -> Bool { level.rawValue >= core.level.load(ordering: .relaxed) }

    package func debug(
        _ message: @autoclosure () -> String, _ fields: @autoclosure () -> KeyValuePairs<String, LogFieldValue> = [:],
        file: StaticString = #fileID, line: UInt = #line
    ) {
        if isOn(.debug) { write(.debug, message(), fields(), file, line) }
    }

    package func info(
        _ message: @autoclosure () -> String, _ fields: @autoclosure () -> KeyValuePairs<String, LogFieldValue> = [:],
        file: StaticString = #fileID, line: UInt = #line
    ) {
        if isOn(.info) { write(.info, message(), fields(), file, line) }
    }

    package func warn(
        _ message: @autoclosure () -> String, _ fields: @autoclosure () -> KeyValuePairs<String, LogFieldValue> = [:],
        file: StaticString = #fileID, line: UInt = #line
    ) {
        if isOn(.warn) { write(.warn, message(), fields(), file, line) }
    }

    package func error(
        _ message: @autoclosure () -> String, _ fields: @autoclosure () -> KeyValuePairs<String, LogFieldValue> = [:],
        file: StaticString = #fileID, line: UInt = #line
    ) {
        if isOn(.error) { write(.error, message(), fields(), file, line) }
    }

    /// Logs the reason and ends the process with exit code 1.
    package func fatal(
        _ message: @autoclosure () -> String, _ fields: @autoclosure () -> KeyValuePairs<String, LogFieldValue> = [:],
        file: StaticString = #fileID, line: UInt = #line
    ) -> Never {
        write(.fatal, message(), fields(), file, line)
        finish()
        exit(1)
    }

    /// Logs with a level that is chosen at run time.
    package func log(
        _ level: LogLevel, _ message: @autoclosure () -> String,
        _ fields: @autoclosure () -> KeyValuePairs<String, LogFieldValue> = [:],
        file: StaticString = #fileID, line: UInt = #line
    ) {
        if isOn(level) { write(level, message(), fields(), file, line) }
    }

    /// Logs a message whose fields were built at run time, as an array.
    package func log(
        _ level: LogLevel, _ message: String, list: [(name: String, value: LogFieldValue)], file: StaticString = #fileID,
        line: UInt = #line
    ) {
        guard isOn(level) else { return }
        core.write(
            LogRecord(
                level: level, time: Clock.wall(), logger: name, file: "\(file)", line: line, message: message,
                fields: base + list))
    }

    /// Logs a message that has a stable ID and an explanation in the journal catalog.
    package func log(
        _ level: LogLevel, _ message: JournalMessage, list: [(name: String, value: LogFieldValue)] = [], file: StaticString = #fileID,
        line: UInt = #line
    ) {
        guard isOn(level) else { return }
        var record = LogRecord(
            level: level, time: Clock.wall(), logger: name, file: "\(file)", line: line, message: message.text, fields: base + list)
        record.messageID = message.id
        core.write(record)
    }

    /// Reopens the log files, after an external tool has rotated them.
    package func reopen() { core.reopen() }

    /// Flushes queued lines before the process exits, for at most one second.
    package func finish() { core.finish() }

    private func write(
        _ level: LogLevel, _ message: String, _ fields: KeyValuePairs<String, LogFieldValue>, _ file: StaticString,
        _ line: UInt
    ) {
        core.write(
            LogRecord(
                level: level, time: Clock.wall(), logger: name, file: "\(file)", line: line, message: message,
                fields: base + fields.map { ($0.key, $0.value) }))
    }
}

/// The state that a logger shares with its named children.
final class SharedLoggerState: Sendable {
    let level: Atomic<Int8>
    private let state: Mutex<State>

    private struct State {
        var outputs: [any LogSink]
        var sampler: LogSampler?
    }

    init(level: LogLevel, outputs: [any LogSink], sampling: Bool) {
        self.level = Atomic(level.rawValue)
        state = Mutex(State(outputs: outputs, sampler: sampling ? LogSampler() : nil))
    }

    func write(_ record: LogRecord) {
        state.withLock { state in
            if state.sampler?.drops(record) == true { return }
            for output in state.outputs { output.write(record) }
        }
    }

    func reopen() {
        state.withLock { state in
            for output in state.outputs { output.reopen() }
        }
    }

    func finish() {
        state.withLock { state in
            for output in state.outputs { output.finish() }
        }
    }
}

/// Samples repeated lines like zap: per second, the first 100 with the same level and message, then every 100th. The table of counters has
/// a fixed size.
struct LogSampler {
    private static let slotCount = 4096
    private var seconds = [UInt64](repeating: 0, count: slotCount)
    private var counts = [UInt32](repeating: 0, count: slotCount)

    mutating func drops(_ record: LogRecord) -> Bool {
        if record.level >= .dpanic { return false }
        var hash: UInt32 = 2_166_136_261
        for byte in record.message.utf8 { hash = (hash ^ UInt32(byte)) &* 16_777_619 }
        hash = (hash ^ UInt32(UInt8(bitPattern: record.level.rawValue))) &* 16_777_619
        let slot = Int(hash) % LogSampler.slotCount
        let second = record.time / 1_000_000_000
        if seconds[slot] != second {
            seconds[slot] = second
            counts[slot] = 0
        }
        counts[slot] += 1
        return counts[slot] > 100 && (counts[slot] - 100) % 100 != 0
    }
}

/// Rate-limits one kind of log line to one per interval, and counts the suppressed lines. Not thread-safe.
package struct LogRateLimiter: Sendable {
    private let interval: UInt64
    private var nextAllowed: UInt64 = 0
    private var suppressedCount = 0

    package init(interval nanoseconds: UInt64) { interval = nanoseconds }

    /// If a line may be written now, returns how many were suppressed since the last one; otherwise nil.
    package mutating func allows(now: UInt64) -> Int? {
        guard now >= nextAllowed else {
            suppressedCount += 1
            return nil
        }
        nextAllowed = now + interval
        defer { suppressedCount = 0 }
        return suppressedCount
    }
}
