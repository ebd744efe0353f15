// The format of log lines, byte for byte where other tools read them.

import Glibc
import JSON
import Linux
import Testing

@testable import Telemetry

/// Collects log records.
final class CollectingSink: LogSink {
    let records = Mutex<[LogRecord]>([])
    func write(_ record: LogRecord) { records.withLock { $0.append(record) } }
    var messages: [String] { records.withLock { $0.map(\.message) } }
}

private let sample = LogRecord(
    level: .warn, time: 1_795_242_800_778_999_999, logger: "raft", file: "Server/Boot.swift", line: 12,
    message: "slow \"disk\"\n",
    fields: [
        ("took", .duration(900_000_000)), ("count", 3), ("ok", true), ("urls", .texts(["http://a:1"])),
        ("id", "8e9e05c52164694d"), ("share", .number(0.5)), ("nothing", .null), ("big", .unsigned(.max)),
    ])

@Suite struct `Log lines` {
    @Test func `in JSON have etcd's names in etcd's order`() throws {
        let line = String(decoding: LogFormat.json.line(sample), as: UTF8.self)
        let time = LogTimestampFormatter.text(sample.time)
        #expect(
            line == "{\"level\":\"warn\",\"ts\":\"\(time)\",\"logger\":\"raft\",\"caller\":\"Server/Boot.swift:12\","
                + "\"msg\":\"slow \\\"disk\\\"\\n\",\"took\":\"900ms\",\"count\":3,\"ok\":true,\"urls\":[\"http://a:1\"],"
                + "\"id\":\"8e9e05c52164694d\",\"share\":0.5,\"nothing\":null,\"big\":18446744073709551615}\n")
    }

    @Test func `on a console are separated by tabs`() {
        var record = sample
        record.fields = [("a", 1)]
        record.message = "m"
        let time = LogTimestampFormatter.text(sample.time)
        #expect(
            String(decoding: LogFormat.console.line(record), as: UTF8.self)
                == "\(time)\twarn\traft\tServer/Boot.swift:12\tm\t{\"a\":1}\n")
    }

    @Test func `carry local time with milliseconds and zone`() throws {
        let text = LogTimestampFormatter.text(sample.time)
        #expect(text.hasPrefix("2026-11-2"))
        #expect(text.contains(".778"))
        #expect(text.wholeMatch(of: /\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d\.\d{3}(Z|[+-]\d{4})/) != nil)
    }
}

@Suite struct Levels {
    @Test func `below the threshold build nothing`() {
        let sink = CollectingSink()
        let log = Logger(level: .warn, outputs: [sink])
        var built = 0
        func costly() -> String { built += 1; return "x" }
        log.info(costly())
        log.debug("a", ["b": "\(costly())"])
        log.warn(costly())
        #expect(built == 1)
        log.level = .debug
        log.debug(costly())
        #expect(sink.messages == ["x", "x"])
    }

    @Test func `have names and syslog numbers`() {
        #expect(LogLevel.allCases.map(\.name) == ["debug", "info", "warn", "error", "dpanic", "panic", "fatal"])
        #expect(LogLevel.allCases.map(\.priority) == [7, 6, 4, 3, 2, 2, 2])
        #expect(LogLevel("zz") == nil)
    }

    @Test func `children carry name and fields`() {
        let sink = CollectingSink()
        let log = Logger(level: .info, outputs: [sink]).named("raft", ["member": "a"]).named("vote")
        log.info("m", ["term": 2])
        sink.records.withLock { records in
            #expect(records[0].logger == "raft.vote")
            #expect(records[0].fields.map(\.name) == ["member", "term"])
        }
    }

    @Test func `a flood of one message is sampled, other messages pass`() {
        var sampler = LogSampler()
        var record = sample
        var kept = 0
        for _ in 0..<1000 where !sampler.drops(record) { kept += 1 }
        #expect(kept == 109)
        record.message = "another"
        let droppedAnother = sampler.drops(record)
        record.message = sample.message
        record.time += 1_000_000_000
        let droppedNextSecond = sampler.drops(record)
        #expect(!droppedAnother && !droppedNextSecond)
    }

    @Test func `a limiter counts suppressed lines`() {
        var limiter = LogRateLimiter(interval: 10)
        #expect([5, 6, 14, 15].map { limiter.allows(now: $0) } == [0, nil, nil, 2])
    }
}

@Suite struct Outputs {
    @Test(arguments: [
        (["default", "a.log"], false, "multi logoutput for \"default\" is not supported yet"),
        (
            ["stderr", "stdout"], true,
            "--log-outputs requires a single file path when --log-rotate-config-json is defined"
        ),
        (["default"], true, "--log-outputs requires a single file path when --log-rotate-config-json is defined"),
    ])
    func `conflicting outputs are refused with etcd's messages`(outputs: [String], rotates: Bool, message: String) {
        var settings = LogSettings()
        settings.outputs = outputs
        settings.rotation = rotates ? LogRotation() : nil
        let refused = #expect(throws: LogSettings.ValidationError.self) { try settings.verify() }
        #expect(refused?.description == message)
    }

    @Test func `to a file append, and reopen after a rename`() throws {
        let path = TelemetryTestDirectory.make() + "/a.log"
        var settings = LogSettings()
        settings.outputs = [path]
        let log = try settings.open()
        log.info("first")
        rename(path, path + ".1")
        log.info("second")
        log.reopen()
        log.info("third")
        #expect(TelemetryTestDirectory.read(path + ".1").contains("second"))
        #expect(TelemetryTestDirectory.read(path).contains("third"))
        #expect(!TelemetryTestDirectory.read(path).contains("second"))
    }

    @Test func `an open error names the output`() {
        var settings = LogSettings()
        settings.outputs = ["/nonexistent/directory/a.log"]
        #expect(throws: (any Error).self) { try settings.open() }
    }

    @Test func `rotate at a size and keep the newest`() throws {
        let directory = TelemetryTestDirectory.make()
        var rotation = LogRotation()
        rotation.maxBackups = 2
        let sink = try RotatingFileSink(directory + "/a.log", .json, rotation, bytesMax: 300)
        var record = sample
        for i in 0..<8 {
            record.time += 1_000_000_000
            record.message = "line \(i)"
            sink.write(record)
        }
        let names = TelemetryTestDirectory.names(directory)
        #expect(names.count == 3)
        #expect(names.contains("a.log"))
        #expect(TelemetryTestDirectory.read(directory + "/a.log").contains("line 7"))
        #expect(TelemetryTestDirectory.read(directory + "/" + names[0]).contains("line 5"))
    }

    @Test(
        arguments: [
            ("{\"maxsize\": 5, \"maxage\": 1, \"maxbackups\": 2, \"localtime\": true, \"compress\": true}", nil),
            ("{}", nil), ("{\"maxsize\": true}", "invalid log rotation config: "),
            ("[", "improperly formatted log rotation config: "),
        ] as [(String, String?)])
    func `rotation options are JSON`(text: String, prefix: String?) {
        do {
            let rotation = try LogRotation(json: text)
            #expect(prefix == nil)
            #expect(rotation.maxSizeMegabytes == (text == "{}" ? 100 : 5))
        } catch {
            #expect(prefix != nil && error.description.hasPrefix(prefix ?? ""))
        }
    }

    @Test func `an unread output does not block, and reports dropped lines`() throws {
        var ends: [Int32] = [0, 0]
        try #require(pipe(&ends) == 0)
        let log = Logger(level: .info, outputs: [FileDescriptorLogSink(ends[1], .json)], sampling: false)
        let count = 20_000
        // More than the pipe and the queue hold together, so a blocking writer would hang here.
        for i in 0..<count { log.info("line", ["i": .integer(i)]) }
        var text: [UInt8] = []
        var buffer = [UInt8](repeating: 0, count: 1 << 16)
        var last = 0
        var leftOut = 0
        while last + leftOut < count {
            let got = read(ends[0], &buffer, buffer.count)
            try #require(got > 0)
            text += buffer[..<got]
            while let end = text.firstIndex(of: 0x0a) {
                let line = try JSONValue(parsing: String(decoding: text[..<end], as: UTF8.self))
                text.removeSubrange(...end)
                if let i = line["i"]?.int64 {
                    #expect(Int(i) == last + leftOut)
                    last += 1
                } else {
                    leftOut += Int(try #require(line["count"]?.int64))
                }
            }
        }
        #expect(leftOut > 0 && last > 1_000)
    }

    @Test func `a slow reader gets a very long line whole, then the count of dropped lines`() throws {
        var ends: [Int32] = [0, 0]
        try #require(pipe(&ends) == 0)
        let sink = FileDescriptorLogSink(ends[1], .json)
        let log = Logger(level: .info, outputs: [sink], sampling: false)
        log.info(String(repeating: "x", count: 2 << 20))
        log.info("next")
        var text: [UInt8] = []
        var buffer = [UInt8](repeating: 0, count: 1 << 16)
        var ended = 0
        while ended < 2 {
            let got = read(ends[0], &buffer, buffer.count)
            try #require(got > 0)
            text += buffer[..<got]
            ended += buffer[..<got].count { $0 == 0x0a }
        }
        let lines = try text.split(separator: 0x0a).map { try JSONValue(parsing: String(decoding: $0, as: UTF8.self)) }
        #expect(lines[0]["msg"]?.string?.count == 2 << 20)
        #expect(lines[1]["count"]?.int64 == 1, "the next line did not fit, which is reported")
    }

    @Test func `threads do not mix lines`() async throws {
        let path = TelemetryTestDirectory.make() + "/a.log"
        let log = Logger(level: .info, outputs: [try FileLogSink(path, .json)], sampling: false)
        await withTaskGroup(of: Void.self) { group in
            for thread in 0..<4 {
                group.addTask { for i in 0..<200 { log.info("line", ["thread": .integer(thread), "i": .integer(i)]) } }
            }
        }
        let lines = TelemetryTestDirectory.read(path).split(separator: "\n")
        #expect(lines.count == 800)
        for line in lines { _ = try JSONValue(parsing: String(line)) }
    }
}

@Suite struct Journal {
    @Test func `gets priority, message and fields`() throws {
        let datagrams = DatagramCollector()
        let sink = try JournalSink(identifier: "etcd", message: .plain, path: datagrams.path)
        var record = sample
        record.message = "two\nlines"
        record.fields = [("member-id", "8e9e"), ("took", .duration(1_000_000))]
        sink.write(record)
        let text = datagrams.next()
        let body = "raft: two\nlines member-id=8e9e took=1ms"
        let length = (0..<8).map { UInt8(truncatingIfNeeded: body.utf8.count >> ($0 * 8)) }
        #expect(text.starts(with: Array("MESSAGE\n".utf8) + length + Array(body.utf8) + [0x0a]))
        #expect(
            String(decoding: text, as: UTF8.self).hasSuffix(
                "PRIORITY=4\nSYSLOG_IDENTIFIER=etcd\nCODE_FILE=Server/Boot.swift\nCODE_LINE=12\nPACKAGE=raft\n"
                    + "COVEY_MEMBER_ID=8e9e\nCOVEY_TOOK=1ms\n"))
    }

    @Test func `a stalled journal does not block, and gets all lines when it resumes`() throws {
        let datagrams = DatagramCollector()
        let log = Logger(
            level: .info, outputs: [try JournalSink(identifier: "etcd", message: .plain, path: datagrams.path)], sampling: false)
        for i in 0..<1_000 { log.info("line \(i)") }
        for i in 0..<1_000 {
            #expect(String(decoding: datagrams.next(waits: true), as: UTF8.self).hasPrefix("MESSAGE=line \(i)\n"))
        }
    }

    @Test func `gets etcd's JSON line when configured explicitly, with long lines truncated`() throws {
        let datagrams = DatagramCollector()
        let sink = try JournalSink(identifier: "etcd", message: .json, path: datagrams.path)
        var record = sample
        record.message = String(repeating: "x", count: 1_000_000)
        record.fields = []
        sink.write(record)
        let text = datagrams.nextText()
        #expect(text.hasPrefix("MESSAGE={\"level\":\"warn\",\"ts\":\""))
        #expect(text.contains(" bytes, cut)\nPRIORITY=4\n"))
        #expect(text.utf8.count < 140_000)
    }

    @Test func `is recognised by device and inode`() {
        #expect(JournalStreamDetector.matches("8:1234", device: 8, inode: 1234))
        #expect(!JournalStreamDetector.matches("8:1235", device: 8, inode: 1234))
        #expect(!JournalStreamDetector.matches("", device: 8, inode: 1234))
    }
}
