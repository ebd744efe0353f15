// The connection lifecycle: pings, keep-alive, shutdown, slow and unresponsive peers, and too many connections.

import GRPC
import Glibc
import Linux
import Primitives
import TestSupport
import Testing
import Transport

private func hpackText(_ frame: Frame) -> String { String(decoding: frame.payload, as: UTF8.self) }

@Suite struct ConnectionLifeTests {
    private func open(_ server: TestServer, receiveBuffer: Int32 = 0) throws -> RawHTTP2Connection {
        let connection = try RawHTTP2Connection(port: server.port, receiveBuffer: receiveBuffer)
        connection.greet()
        return connection
    }

    private func echo(_ connection: RawHTTP2Connection, _ stream: UInt32) throws {
        connection.send(.request(stream), .message(stream, [1]))
        while try connection.next(.headers, .data).flags & Frame.endStream == 0 {}
    }

    private let ping = Frame(.ping, [1, 2, 3, 4, 5, 6, 7, 8])

    @Test(arguments: [0, 1]) func `pings are acknowledged, but too many end the connection`(loops: Int) throws {
        let server = TestServer(loops: loops)
        defer { server.stop() }
        let connection = try open(server)
        connection.send(.request(1, [(":path", "/test.Echo/Never")] + Frame.grpcFields.filter { $0.0 != ":path" }))
        connection.send(.message(1, []))
        for _ in 0..<3 {
            connection.send(ping)
            #expect(try connection.next(.ping, .goAway).payload == ping.payload)
        }
        connection.send(ping)
        connection.send(ping)
        let away = try connection.next(.goAway)
        #expect(away.be32(4) == 11 && String(decoding: away.payload[8...], as: UTF8.self) == "too_many_pings")
        _ = connection.readToEnd()
        #expect(server.probe.wait { $0.cancelled == 1 })
    }

    @Test func `pings between responses are allowed`() throws {
        let server = TestServer()
        defer { server.stop() }
        let connection = try open(server)
        for i in 0..<20 {
            connection.send(ping)
            try echo(connection, UInt32(i) * 2 + 1)
        }
    }

    @Test func `a partial response is not followed by a status when its deadline has passed`() throws {
        var limits = HTTPServer.Limits()
        limits.lateResponseTimeout = 1_000_000
        let server = TestServer(limits)
        defer { server.stop() }
        let connection = try open(server)
        let others = Frame.grpcFields.filter { $0.0 != ":path" }
        connection.send(.request(1, [(":path", "/test.Echo/Half")] + others + [("grpc-timeout", "50m")]), .message(1, []))
        #expect(try connection.next(.headers, .reset).type == Frame.Kind.headers.rawValue)
        let end = try connection.next(.headers, .reset)
        #expect(end.type == Frame.Kind.reset.rawValue && end.be32(0) == 8, "\(end)")
        #expect(server.probe.wait { $0.cancelled == 1 })
    }

    @Test func `an idle peer is pinged, and disconnected if it does not respond`() throws {
        var limits = HTTPServer.Limits()
        limits.keepaliveInterval = 1_000_000
        limits.keepaliveTimeout = 1_000_000
        let server = TestServer(limits)
        defer { server.stop() }
        let connection = try open(server)
        _ = try connection.next(.ping)
        #expect(throws: RawHTTP2Connection.Ending.closed) { try connection.next(.goAway) }
    }

    @Test(arguments: [0, 1]) func `a peer that sends nothing after connecting is disconnected`(loops: Int) throws {
        var limits = HTTPServer.Limits()
        limits.headTimeout = 1_000_000
        // The last connection is checked in a later loop iteration.
        limits.timeoutChecksPerIteration = 3
        let server = TestServer(limits, loops: loops)
        defer { server.stop() }
        let starts = ["", "PRI * HT", "GET / HTTP/1.1\r\nHost:", "POST /echo HTTP/1.1\r\nHost: a\r\nContent-Length: 9\r\n\r\nabc"]
        let connections = try starts.map { start in
            let connection = try RawHTTP2Connection(port: server.port)
            connection.send(Array(start.utf8))
            return connection
        }
        for (start, connection) in zip(starts, connections) { #expect(connection.readToEnd() == [], "after \"\(start)\"") }
    }

    @Test(arguments: [0, 1]) func `a connection that both sides have ended is removed and no longer polled`(loops: Int) throws {
        let server = TestServer(loops: loops)
        defer { server.stop() }
        for _ in 0..<3 {
            let connection = try RawHTTP2Connection(port: server.port)
            connection.send(Array("GET / HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n".utf8))
            #expect(connection.readToEnd() != [])
        }
        let before = server.turns
        letTimePass(milliseconds: 50)
        #expect(server.turns - before < 50)
    }

    @Test func `an idle HTTP connection between requests is left alone`() throws {
        var limits = HTTPServer.Limits()
        limits.headTimeout = 1_000_000_000
        let server = TestServer(limits)
        defer { server.stop() }
        let connection = try RawHTTP2Connection(port: server.port)
        connection.send(Array("GET /health HTTP/1.1\r\nHost: a\r\n\r\n".utf8))
        _ = try connection.read()
        letTimePass(milliseconds: 2_500)  // longer than the server's tick; the test is that nothing happens
        connection.send(Array("GET /health HTTP/1.1\r\nHost: a\r\n\r\n".utf8))
        #expect(String(decoding: try connection.read(), as: UTF8.self).hasPrefix("HTTP/1.1 200"))
    }

    @Test(arguments: [0, 1]) func `drain sends GOAWAY, serves requests in flight, then closes`(loops: Int) throws {
        let server = TestServer(loops: loops)
        defer { server.stop() }
        let connection = try open(server)
        let hold = [(":path", "/test.Echo/Hold")] + Frame.grpcFields.filter { $0.0 != ":path" }
        let chat = [(":path", "/test.Echo/Chat")] + Frame.grpcFields.filter { $0.0 != ":path" }
        connection.send(.request(1, hold), .message(1, []), .request(3, chat))
        try echo(connection, 5)  // now the server has seen both
        server.drain()
        let notice = try connection.next(.goAway)
        #expect(notice.be32(0) == 0x7fff_ffff && notice.be32(4) == 0)
        let ended = try connection.next(.headers)
        #expect(ended.stream == 3 && ended.flags & Frame.endStream != 0)
        // A request that was in flight when the GOAWAY was sent is still served.
        let release = [(":path", "/test.Echo/Release")] + Frame.grpcFields.filter { $0.0 != ":path" }
        connection.send(.request(7, release), .message(7, [42]))
        var got: [UInt32: [UInt8]] = [:]
        var final: Frame?
        while let frame = try? connection.nextFrame() {
            if frame.type == Frame.Kind.data.rawValue { got[frame.stream, default: []] += frame.payload.dropFirst(5) }
            if frame.type == Frame.Kind.goAway.rawValue { final = frame }
        }
        #expect(got[1] == [42] && got[7] == Array("1".utf8))
        #expect(final?.be32(0) == 7)
        server.waitForDrain()
    }

    @Test(arguments: [0, 1]) func `drain does not wait for ever`(loops: Int) throws {
        let server = TestServer(loops: loops)
        defer { server.stop() }
        let connection = try open(server)
        let never = [(":path", "/test.Echo/Never")] + Frame.grpcFields.filter { $0.0 != ":path" }
        connection.send(.request(1, never), .message(1, []))
        try echo(connection, 3)
        server.drain(timeout: 50_000_000)
        server.waitForDrain()
        _ = connection.readToEnd()
        #expect(server.probe.wait { $0.cancelled == 1 })
    }

    /// For a peer that sends requests and never reads, the server produces output only up to its limits.
    @Test(arguments: [0, 1]) func `a peer that does not read costs bounded memory`(loops: Int) throws {
        let server = TestServer(loops: loops, sendBufferBytes: 16384)
        defer { server.stop() }
        let connection = try open(server, receiveBuffer: 4096)
        // Grant the maximum window, so that only the socket holds the server back.
        connection.send(Frame(.settings, Frame.setting(4, 0x7fff_ffff)), Frame(.windowUpdate, Frame.be32(0x7fff_0000)))
        let expand = [(":path", "/test.Echo/Expand")] + Frame.grpcFields.filter { $0.0 != ":path" }
        connection.send(.request(1, expand), .message(1, Array("100000,10000".utf8)))  // 1 GB
        // Also send pings, whose acknowledgements would pile up too.
        let other = try open(server)
        var before = -1
        while true {
            try echo(other, UInt32(before + 2) | 1)
            let sent = server.probe.counts.withLock { $0.sent }
            if sent == before { break }
            before = sent
            letTimePass(milliseconds: 100)
        }
        let counts = server.probe.counts.withLock { $0 }
        #expect(counts.queuedMax <= 64 * 1024 + 10_005, "\(counts.queuedMax) bytes in a stream's queue")
        #expect(counts.sent <= 1000, "\(counts.sent) messages of 10 kB produced for a peer that reads nothing")
        // Once the peer reads, all data arrives.
        var got = 0
        while got < 200_000_000 { got += try connection.read(atMost: 1 << 20).count }
    }

    @Test(arguments: [0, 1]) func `requests of a peer that does not read its responses are not read either`(loops: Int) throws {
        let server = TestServer(loops: loops, sendBufferBytes: 16384)
        defer { server.stop() }
        let connection = try RawHTTP2Connection(port: server.port, receiveBuffer: 4096, seconds: 2)
        let request =
            Array("POST /echo HTTP/1.1\r\nHost: a\r\nContent-Length: 100000\r\n\r\n".utf8) + [UInt8](repeating: 0x61, count: 100_000)
        var accepted = 0
        // Either the sending stops (the kernel's buffers are full because nobody reads) or the server hangs up.
        while accepted < 2000, connection.send(request) { accepted += 1 }
        #expect(accepted < 500, "\(accepted) requests of 100 kB taken")
    }

    @Test(arguments: [0, 1]) func `a connection that breaks cancels its calls`(loops: Int) throws {
        let server = TestServer(loops: loops)
        defer { server.stop() }
        var connection: RawHTTP2Connection? = try open(server)
        let never = [(":path", "/test.Echo/Never")] + Frame.grpcFields.filter { $0.0 != ":path" }
        for i in 0..<10 { connection?.send(.request(UInt32(i) * 2 + 1, never), .message(UInt32(i) * 2 + 1, [])) }
        try echo(connection!, 99)
        var noLinger = linger(l_onoff: 1, l_linger: 0)
        setsockopt(connection!.descriptor, SOL_SOCKET, SO_LINGER, &noLinger, socklen_t(MemoryLayout<linger>.size))
        connection = nil  // a reset, not an orderly end
        #expect(server.probe.wait { $0.cancelled == 10 })
    }

    @Test func `the main thread keeps the first connections, and IO threads get the others`() throws {
        let server = TestServer(loops: 1, moveAllConnections: false)
        defer { server.stop() }
        let connections = try (0..<10).map { _ in try open(server) }
        func path(_ name: String) -> [(String, String)] { [(":path", "/test.Echo/" + name)] + Frame.grpcFields.filter { $0.0 != ":path" } }
        for (i, connection) in connections.enumerated() {
            connection.send(.request(1, path("Chat")), .request(3, path("Hold")), .message(3, []))
            #expect(server.probe.wait { $0.started == 2 * (i + 1) })
        }
        #expect(server.offloadedConnections == 2)
        for (i, connection) in connections.enumerated() {
            connection.send(.message(1, [UInt8](repeating: UInt8(i), count: 10_000)))
            var got: [UInt8] = []
            while got.count < 10_005 { got += try connection.next(.data).payload }
            #expect(got.dropFirst(5).allSatisfy { $0 == UInt8(i) } && got.count == 10_005)
        }
        connections[0].send(.request(5, path("Release")), .message(5, [9]))
        for connection in connections { while try connection.next(.data).payload.last != 9 {} }
    }

    @Test func `unfinished messages are bounded over all streams`() throws {
        var limits = HTTPServer.Limits()
        limits.unfinishedBytesMax = 200_000
        let server = TestServer(limits)
        defer { server.stop() }
        let connection = try open(server)
        for i in 0..<20 {
            let stream = UInt32(i) * 2 + 1
            connection.send(
                .request(stream), Frame(.data, stream: stream, [0] + Frame.be32(1_000_000) + [UInt8](repeating: 1, count: 10_000)))
        }
        let refused = try connection.next(.headers)
        #expect(refused.flags & Frame.endStream != 0)
        for i in 0..<20 { connection.send(Frame(.reset, stream: UInt32(i) * 2 + 1, Frame.be32(8))) }
        try echo(connection, 101)
        // The memory budget is available again.
        connection.send(.request(103), Frame(.data, stream: 103, [0] + Frame.be32(90_000) + [UInt8](repeating: 1, count: 10_000)))
        for _ in 0..<5 { connection.send(Frame(.data, stream: 103, [UInt8](repeating: 1, count: 16_000))) }
        while try connection.next(.data).stream != 103 {}
    }

    @Test func `without descriptors the server logs it, does not spin, and recovers`() async {
        await #expect(processExitsWith: .success) {
            var limit = rlimit()
            getrlimit(__rlimit_resource_t(RLIMIT_NOFILE.rawValue), &limit)
            let probe = dup(0)
            close(probe)
            var held: [RawHTTP2Connection] = []
            limit.rlim_cur = rlim_t(probe + 40)
            setrlimit(__rlimit_resource_t(RLIMIT_NOFILE.rawValue), &limit)
            let server = TestServer()
            let first = try RawHTTP2Connection(port: server.port)
            first.greet()
            _ = try first.next(.settings)
            // Client and server share the process: each connection takes two.
            while let more = try? RawHTTP2Connection(port: server.port), held.count < 100 { held.append(more) }
            let reported = server.probe.wait { !$0.reports.isEmpty }
            var usage = rusage()
            getrusage(0, &usage)
            let before = usage.ru_utime.tv_sec * 1000 + usage.ru_utime.tv_usec / 1000
            letTimePass(milliseconds: 1_000)
            getrusage(0, &usage)
            let spent = usage.ru_utime.tv_sec * 1000 + usage.ru_utime.tv_usec / 1000 - before
            held = []
            // The server may refuse new connections until it has closed its ends of the old ones.
            func isServed() -> Bool {
                guard let again = try? RawHTTP2Connection(port: server.port, seconds: 5) else { return false }
                again.greet()
                return (try? again.next(.settings)) != nil
            }
            let recovered = eventually { isServed() }
            first.send(Frame(.ping, [UInt8](repeating: 1, count: 8)))
            let stillThere = (try? first.next(.ping)) != nil
            let reports = server.probe.counts.withLock { $0.reports }
            guard reported, stillThere, recovered, spent < 300, reports.count == 1, reports[0].contains("file descriptors")
            else {
                print("reported \(reported), first \(stillThere), recovered \(recovered), spent \(spent) ms, \(reports)")
                exit(1)
            }
            server.stop()
        }
    }
}
