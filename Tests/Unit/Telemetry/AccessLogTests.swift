// The access log on disk: lines cannot be forged, can be searched backwards, and a slow disk blocks no request.

import Glibc
import JSON
import Primitives
import Testing

@testable import Telemetry

@Suite struct AccessLogTests {
    private func directory() throws -> String {
        var template = Array("/tmp/access-XXXXXX".utf8CString)
        return try #require(unsafe mkdtemp(&template).map { unsafe String(cString: $0) })
    }

    /// A batch with one request.
    private func page(
        _ verb: AccessLogKeyList.Operation, _ key: String, _ revision: Int64, end: String = "", certificate: String? = nil,
        user: String = "",
        failure: String = "", count: Int = 1
    ) -> AccessLogBatch {
        var keys = AccessLogKeyList()
        keys.append(verb, Bytes(key.utf8).rawSpan, Bytes(end.utf8).rawSpan)
        var record = AccessLogRecord(.put)
        record.time = 1_800_000_000_123_456_789 + UInt64(revision) * 1_000_000
        record.revision = revision
        record.isChange = true
        var page = AccessLogBatch()
        record.caller = page.add(caller: AccessLogFormatter.caller(certificate: certificate, address: "10.0.0.5:41234"))
        for _ in 0..<count {
            precondition(page.append(record, keys: keys, user: Bytes(user.utf8), failure: Bytes(failure.utf8)), "it has room")
        }
        return page
    }

    private func lines(_ pages: AccessLogBatch...) -> Bytes {
        var (lines, text) = (AccessLogFormatter(), Bytes())
        for page in pages { lines.append(page, to: &text) }
        return text
    }

    @Test func `client-controlled text cannot forge a line or control a terminal`() throws {
        let forged = page(
            .put, "/a\"}],\n\u{1b}[2J\\x41\u{7f}ä", 7, certificate: "root\",\"outcome\":\"ok", user: "eve\r\n{}", failure: "no\tway")
        let text = lines(forged)
        #expect(text.dropLast().allSatisfy { (0x20..<0x7f).contains($0) } && text.last == 0x0a)
        let json = try JSONValue(parsing: text)
        let key = try #require(json["keys"]?.array?.first?["put"]?.string)
        #expect(AccessLogKeyEscaping.key(key) == Bytes("/a\"}],\n\u{1b}[2J\\x41\u{7f}ä".utf8))
        #expect(json["user"]?.string == "eve\\x0d\\x0a{}" && json["outcome"]?.string == "no\\x09way")
        #expect(json["revision"]?.int64 == 7 && json["changed"]?.bool == true)
    }

    @Test func `times of one second differ by their milliseconds`() throws {
        let text = lines(page(.put, "k", 0), page(.put, "k", 1))
        let times = try text.split(separator: 0x0a).map { try JSONValue(parsing: Bytes($0))["ts"]?.string?.dropFirst(17).prefix(6) }
        #expect(times == ["00.123", "00.124"])
    }

    /// The escaper checks eight bytes at a time, so test every value at every position.
    @Test func `key escaping round-trips every byte`() throws {
        for byte in UInt8.min...UInt8.max {
            for place in 0..<17 {
                var key = Bytes(repeating: 0x61, count: 17)
                key[place] = byte
                let text = AccessLogKeyEscaping.text(key)
                #expect(text.utf8.allSatisfy { (0x20..<0x7f).contains($0) }, "\(byte) at \(place)")
                let read = try JSONValue(parsing: "\"\(text)\"").string
                #expect(read.flatMap(AccessLogKeyEscaping.key) == key, "\(byte) at \(place)")
            }
        }
    }

    @Test func `the last change of a key is found, in whichever file it is`() throws {
        let directory = try directory(), path = directory + "/access.log"
        var rotation = LogRotation()
        rotation.maxBackups = 9
        let file = try RotatingFileSink(path, .json, rotation, bytesMax: 20_000)
        for revision in Int64(1)...300 {
            let key = revision == 20 ? "/secret" : revision == 30 ? "/a" : "/noise/\(revision)"
            let change = page(revision == 30 ? .delete : .put, key, revision, end: revision == 30 ? "/b" : "")
            file.write(lines: lines(change), at: change.time)
        }
        func found(_ revision: Int64, _ key: String) throws -> Int64? {
            var search = AccessLogSearch(revision: revision, key: Bytes(key.utf8))
            // Use small blocks, so that lines span block boundaries.
            search.blockBytes = 1_000
            return try search.run(in: path).line?["revision"]?.int64
        }
        #expect(try found(20, "/secret") == 20)
        #expect(try found(0, "/secret") == 20)
        #expect(try found(0, "/abc") == 30, "gone with a range")
        #expect(try found(0, "/b") == nil)
        #expect(try found(20, "/other") == nil, "written before a restore, perhaps")
        for revision in stride(from: Int64(31), through: 300, by: 1) {
            #expect(try found(revision, "/noise/\(revision)") == revision)
        }
        #expect(try AccessLogSearch(revision: 1, key: []).run(in: path).since?.contains(":00.124") == true)
        #expect(throws: (any Error).self) { try AccessLogSearch(revision: 1, key: []).run(in: directory + "/none") }
    }

    @Test func `records lost on a full disk are counted`() throws {
        let writer = try AccessLogWriter(to: "/dev/full", LogRotation())
        writer.write(page(.put, "a", 1, count: 2))
        writer.finish()
        #expect(writer.lostCount == 2)
    }

    @Test func `a stalled disk blocks no request, and lost records are reported`() throws {
        let path = try directory() + "/access.log"
        try #require(unsafe mkfifo(path, 0o600) == 0)
        let reader = unsafe open(path, O_RDONLY | O_NONBLOCK)
        // Keep the read end open, because writing to a pipe without a reader raises SIGPIPE.
        _ = fcntl(reader, F_SETFL, 0)
        let writer = try AccessLogWriter(to: path, LogRotation())
        // More lines than a pipe holds.
        let batch = page(.put, String(repeating: "k", count: 1_000), 1, count: 60)
        var written = 0
        while writer.lostCount == 0 {
            writer.write(batch)
            written += 1
            try #require(written < 1_000)
        }
        #expect(written > 100)
        // Unblock the pipe.
        var (text, buffer) = (Bytes(), Bytes(repeating: 0, count: 1 << 16))
        while !String(decoding: text, as: UTF8.self).contains("\"lost\":60}") {
            let count = unsafe read(reader, &buffer, buffer.count)
            try #require(count > 0)
            text = text.suffix(40) + buffer[..<count]
        }
    }
}
