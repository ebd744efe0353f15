// Which connections and streams are evicted when the connection limit or the memory budget is reached.

import Linux
import Primitives
import TestSupport
import Testing
import Transport

@Suite struct EvictionTests {
    private func open(_ server: TestServer) throws -> RawHTTP2Connection {
        let connection = try RawHTTP2Connection(port: server.port)
        connection.greet()
        _ = try connection.next(.settings)
        return connection
    }

    private func fields(_ method: String) -> [(String, String)] {
        [(":path", "/test.Echo/\(method)")] + Frame.grpcFields.filter { $0.0 != ":path" }
    }

    private func echo(_ connection: RawHTTP2Connection, _ stream: UInt32) throws {
        connection.send(.request(stream), .message(stream, [1]))
        while try connection.next(.headers, .data).flags & Frame.endStream == 0 {}
    }

    @Test(arguments: [0, 1]) func `unused connections are evicted first, then idle ones, and never those with a call`(loops: Int) throws {
        var limits = HTTPServer.Limits()
        limits.connectionsMax = 4
        let server = TestServer(limits, loops: loops)
        defer { server.stop() }
        /// Opens a connection with a call that never gets a response.
        func openBusy(_ count: Int) throws -> RawHTTP2Connection {
            let connection = try open(server)
            connection.send(.request(1, fields("Never")), .message(1, []))
            #expect(server.probe.wait { $0.started == count })
            return connection
        }
        let busy = try openBusy(1)
        let idle = try open(server)
        try echo(idle, 1)
        let unused = [try open(server), try open(server)]
        let newcomer = try open(server)
        #expect(try unused[0].next(.goAway).be32(4) == 0, "GOAWAY precedes the close")
        try echo(newcomer, 1)
        let others = [try openBusy(2), try openBusy(3), try openBusy(4)]
        _ = try unused[1].next(.goAway)
        _ = try idle.next(.goAway)
        _ = try newcomer.next(.goAway)
        #expect(throws: RawHTTP2Connection.Ending.self, "everybody has a call") { try open(server) }
        for connection in [busy] + others {
            connection.send(Frame(.ping, [UInt8](repeating: 1, count: 8)))
            _ = try connection.next(.ping)
        }
    }

    @Test func `the connection that buffers the most is evicted first`() throws {
        var limits = HTTPServer.Limits()
        limits.unfinishedBytesMax = 160_000
        let server = TestServer(limits)
        defer { server.stop() }
        func begin(_ connection: RawHTTP2Connection, _ stream: UInt32, _ size: Int) {
            connection.send(
                .request(stream), Frame(.data, stream: stream, [0] + Frame.be32(1_000_000) + [UInt8](repeating: 1, count: size)))
        }
        let (large, other, third) = (try open(server), try open(server), try open(server))
        for i in 0..<7 { begin(large, UInt32(i) * 2 + 1, 11_000) }
        try echo(large, 101)
        for i in 0..<6 { begin(other, UInt32(i) * 2 + 1, 11_000) }
        try echo(other, 101)
        // More than the remaining budget.
        third.send(.request(1), Frame(.data, stream: 1, [0] + Frame.be32(30_000) + [UInt8](repeating: 1, count: 16_000)))
        third.send(Frame(.data, flags: Frame.endStream, stream: 1, [UInt8](repeating: 1, count: 14_000)))
        #expect(try third.next(.data).stream == 1)
        let refused = try large.next(.headers)
        #expect(
            refused.flags & Frame.endStream != 0
                && String(decoding: refused.payload, as: UTF8.self).contains("buffering too many incomplete requests"))
        // The other connection keeps all its reservations.
        other.send(Frame(.data, stream: 1, [UInt8](repeating: 1, count: 10_000)))
        try echo(other, 103)
    }

    @Test func `incomplete messages time out`() throws {
        var limits = HTTPServer.Limits()
        limits.arrivalTimeout = 1_000_000
        let server = TestServer(limits)
        defer { server.stop() }
        let connection = try open(server)
        // A streaming call may be idle; a unary call without its message may not, nor may a partial message.
        connection.send(.request(1, fields("Chat")), .request(3), .request(5))
        connection.send(Frame(.data, stream: 5, [0] + Frame.be32(100) + [1, 2, 3]))
        let plain = [(":method", "POST"), (":scheme", "http"), (":path", "/echo"), (":authority", "a")]
        connection.send(.request(7, plain), Frame(.data, stream: 7, [1, 2, 3]))
        let body = try RawHTTP2Connection(port: server.port)
        body.send(Array("POST /echo HTTP/1.1\r\nHost: a\r\nContent-Length: 9\r\n\r\nabc".utf8))
        var ended: Set<UInt32> = []
        while ended.count < 3 { ended.insert(try connection.next(.headers).stream) }
        #expect(ended == [3, 5, 7])
        #expect(body.readToEnd() == [])
        connection.send(.message(1, [42]))
        var response = try connection.next(.data)
        while response.stream != 1 { response = try connection.next(.data) }
        #expect(response.payload.last == 42)
    }

    @Test(arguments: [(65_536, 65_386, 65_486), (1_024, 874, 974), (300, 200, 267), (60, 40, 54)])
    func `descriptors are reserved for peers and for the WAL`(_ limit: Int, _ outsiders: Int32, _ members: Int32) {
        #expect(FileDescriptorLimit.threshold(.clients, of: limit) == outsiders)
        #expect(FileDescriptorLimit.threshold(.peers, of: limit) == members)
    }
}
