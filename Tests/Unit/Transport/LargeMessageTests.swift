// Many large messages on one connection arrive one after the other. None is refused, and every window that we grant is honoured.

import Primitives
import TestSupport
import Testing
import Transport

@Suite struct LargeMessageTests {
    /// Sends messages of zeros, round robin across streams, as far as flow control allows.
    final class Client {
        let connection: RawHTTP2Connection
        private var connectionWindow = 65_535
        private var streamWindow = 0
        /// What is left to send, and may be sent, of each stream.
        private var left: [UInt32: Int] = [:]
        private var window: [UInt32: Int] = [:]
        /// Streams whose window the server has enlarged.
        private(set) var letIn: Set<UInt32> = []
        private(set) var letInAtOnce = 0
        private(set) var responses: [UInt32: String] = [:]

        init(_ server: TestServer) throws {
            connection = try RawHTTP2Connection(port: server.port)
            connection.greet()
            let settings = try connection.next(.settings).payload
            for at in stride(from: 0, to: settings.count, by: 6) where settings[at + 1] == 4 {
                streamWindow = settings[(at + 2)..<(at + 6)].reduce(0) { $0 << 8 | Int($1) }
            }
        }

        /// Starts a message, on a new stream or after the stream's previous message.
        func begin(_ stream: UInt32, _ method: String, _ length: Int) throws {
            if window[stream] == nil {
                connection.send(.request(stream, [(":path", "/test.Echo/\(method)")] + Frame.grpcFields.filter { $0.0 != ":path" }))
                window[stream] = streamWindow
            }
            while window[stream, default: 0] < 5 { take(try connection.nextFrame()) }
            send(stream, [0] + Frame.be32(UInt32(length)), isLast: false)
            left[stream] = length
        }

        func end(_ stream: UInt32) { connection.send(Frame(.data, flags: Frame.endStream, stream: stream)) }

        func giveUp(_ stream: UInt32) {
            connection.send(Frame(.reset, stream: stream, Frame.be32(8)))
            left[stream] = nil
            letIn.remove(stream)
        }

        private func send(_ stream: UInt32, _ bytes: [UInt8], isLast: Bool) {
            connection.send(Frame(.data, flags: isLast ? Frame.endStream : 0, stream: stream, bytes))
            window[stream, default: 0] -= bytes.count
            connectionWindow -= bytes.count
        }

        /// Sends until everything is sent or `isEnough` is true. `ends`: the last chunk of each message ends its stream.
        func sendAll(ends: Bool, until isEnough: () -> Bool = { false }) throws {
            while !left.isEmpty, !isEnough() {
                var isStuck = true
                for (stream, rest) in left.sorted(by: { $0.key < $1.key }) {
                    let count = min(16_384, rest, window[stream] ?? 0, connectionWindow)
                    guard count > 0 else { continue }
                    isStuck = false
                    send(stream, [UInt8](repeating: 0, count: count), isLast: ends && count == rest)
                    left[stream] = count == rest ? nil : rest - count
                }
                if isStuck { take(try connection.nextFrame()) }
            }
        }

        func waitForResponses(_ count: Int) throws { while responses.count < count { take(try connection.nextFrame()) } }

        private func take(_ frame: Frame) {
            switch Frame.Kind(rawValue: frame.type) {
            case .windowUpdate where frame.stream == 0: connectionWindow += Int(frame.number)
            case .windowUpdate:
                window[frame.stream, default: 0] += Int(frame.number)
                guard left[frame.stream] != nil else { return }
                letIn.insert(frame.stream)
                letInAtOnce = max(letInAtOnce, letIn.count { left[$0] != nil })
            case .data: responses[frame.stream] = String(decoding: frame.payload.dropFirst(5), as: UTF8.self)
            case .headers where frame.flags & Frame.endStream != 0 && responses[frame.stream] == nil:
                responses[frame.stream] = "refused: \(String(decoding: frame.payload, as: UTF8.self))"
            default: break
            }
        }
    }

    @Test func `large messages are admitted in sequence, even if some are cancelled`() throws {
        var limits = HTTPServer.Limits()
        limits.largeMessagesMax = 1_000_000
        let server = TestServer(limits)
        defer { server.stop() }
        let client = try Client(server)
        let streams = (0..<60).map { UInt32($0) * 2 + 1 }
        for stream in streams { try client.begin(stream, "Sum", 600_000) }
        // Cancel one admitted message and every third waiting one.
        try client.sendAll(ends: true) { !client.letIn.isEmpty }
        let gone = Set(client.letIn).union(streams.filter { $0 % 3 == 0 })
        for stream in gone { client.giveUp(stream) }
        try client.sendAll(ends: true)
        let kept = streams.filter { !gone.contains($0) }
        try client.waitForResponses(kept.count)
        #expect(client.letInAtOnce == 1)
        #expect(kept.allSatisfy { client.responses[$0] == "600000" }, "\(client.responses.values.first { $0 != "600000" } ?? "")")
    }

    @Test func `a stream's window is restored after each large message`() throws {
        let server = TestServer()
        defer { server.stop() }
        let client = try Client(server)
        var sum = 0
        for length in [700_000, 10, 262_139, 262_144, 262_145, 100_000, 1_500_000] {
            try client.begin(1, "Sum", length)
            try client.sendAll(ends: false)
            sum += length
        }
        client.end(1)
        try client.waitForResponses(1)
        #expect(client.responses[1] == "\(sum)")
    }
}
