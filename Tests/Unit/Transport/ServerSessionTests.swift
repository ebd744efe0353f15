// The server's side of HTTP/2 without sockets: with nghttp2 as the client, with hand-made frames, and with traffic that is cut and
// damaged at random places.

import CNghttp2
import HTTP2
import Primitives
import Testing

/// Responds to each request with its path and body, in the manner that the path selects.
private final class EchoSessionOwner: ServerSessionOwner {
    var session: ServerSession!
    var events: [String] = []
    /// By slot.
    private var bodies: [Int: [UInt8]] = [:]
    var consumes = true

    init(_ limits: ServerSession.Limits = ServerSession.Limits(), _ room: StreamMemoryBudget = StreamMemoryBudget()) {
        session = ServerSession(owner: self, limits: limits, streamBudget: room)
    }

    private func name(_ slot: Int) -> String {
        session.withStream(slot) { "\($0.streamID) \(String(decoding: $0.path, as: UTF8.self))" }
    }

    func requestStarted(_ slot: Int) {
        bodies[slot] = []
        events.append("start \(name(slot))")
        if session.withStream(slot, { $0.path.elementsEqual("/early".utf8) }) { respond(slot) }
    }

    func requestBody(_ slot: Int, _ bytes: RawSpan) {
        if consumes { session.consume(slot, bytes.byteCount) }
        bodies[slot]?.append(bytes)
    }

    func requestEnded(_ slot: Int) {
        events.append("end \(name(slot)) \(bodies[slot]?.count ?? -1)")
        respond(slot)
    }

    private func respond(_ slot: Int) {
        let path = session.withStream(slot) { Array($0.path) }
        let body = bodies[slot] ?? []
        switch String(decoding: path, as: UTF8.self) {
        case "/silent": return
        case "/refused": return session.respondHeadOnly(slot, head: .trailersOnly(code: 7, message: "no"))
        case "/plain":
            session.withStream(slot) { stream in
                stream.outbound += path + body
                stream.trailers = ServerStream.Trailers.none
            }
            return session.respond(slot, head: .fields([(":status", "404"), ("x-long", String(repeating: "l", count: 40_000))]))
        case "/fails":
            session.withStream(slot) { stream in
                stream.outbound += path + body
                stream.trailers = .status(code: 13, message: "so it is")
            }
        default:
            session.withStream(slot) { stream in
                stream.outbound += path + body
                stream.trailers = .ok
            }
        }
        session.respondGRPC(slot)
    }

    func streamClosed(_ slot: Int, errorCode: UInt32) {
        events.append("closed \(session.withStream(slot) { $0.streamID }) \(errorCode)")
        bodies[slot] = nil
    }

    func canSendMore(_ slot: Int) { events.append("room") }
    func pingReceived() { events.append("ping") }
    func pingAcknowledged() { events.append("pong") }

    /// If set, queued responses above this size are flushed before the next request is parsed. The offsets of the last feed's flushes are
    /// recorded.
    var sendsSoon: Int?
    private(set) var stops: [Int] = []
    private var sent: [UInt8] = []

    func feed(_ bytes: [UInt8]) -> Bool {
        guard let sendsSoon else { return session.receive(bytes.rawSpan) }
        stops = []
        var at = 0
        while at < bytes.count {
            let next = session.receive(bytes.rawSpan, from: at, untilQueued: sendsSoon)
            #expect(next > at && next <= bytes.count)
            at = next
            if at < bytes.count {
                stops.append(at)
                sent += output()
            }
        }
        return !session.isFinished
    }

    /// Feeds frames and returns the session's output.
    func exchange(_ frames: Frame...) -> [Frame] { exchange(frames) }

    func exchange(_ frames: [Frame]) -> [Frame] {
        _ = feed(frames.flatMap(\.bytes))
        return Frame.parse(output())
    }

    /// The output flushed during the last feed.
    func takeSent() -> [UInt8] {
        defer { sent = [] }
        return sent
    }

    func output() -> [UInt8] {
        var all = takeSent()
        while true {
            var chunk: [UInt8] = []
            session.send(into: &chunk, limit: 50_000)
            if chunk.isEmpty { return all }
            all += chunk
        }
    }

    /// A session that has completed the preface and SETTINGS exchange.
    static func greeted(
        _ limits: ServerSession.Limits = ServerSession.Limits(), _ settings: [UInt8] = [], room: StreamMemoryBudget = StreamMemoryBudget()
    ) -> EchoSessionOwner {
        let echo = EchoSessionOwner(limits, room)
        #expect(echo.feed(RawHTTP2Connection.preface + Frame(.settings, settings).bytes))
        let greeting = Frame.parse(echo.output())
        #expect(greeting.map(\.type) == [4, 8, 4])
        return echo
    }
}

extension Frame {
    fileprivate static func parse(_ bytes: [UInt8]) -> [Frame] {
        var frames: [Frame] = []
        var at = 0
        while at + 9 <= bytes.count {
            let length = Int(bytes[at]) << 16 | Int(bytes[at + 1]) << 8 | Int(bytes[at + 2])
            let stream = bytes[at + 5..<at + 9].reduce(UInt32(0)) { $0 << 8 | UInt32($1) }
            frames.append(Frame(type: bytes[at + 3], flags: bytes[at + 4], stream: stream, payload: Array(bytes[at + 9..<at + 9 + length])))
            at += 9 + length
        }
        #expect(at == bytes.count)
        return frames
    }

    fileprivate static func call(_ stream: UInt32, _ path: String = "/x", flags: UInt8 = endHeaders) -> Frame {
        .request(stream, [(":method", "POST"), (":scheme", "http"), (":path", path), ("content-type", "application/grpc")], flags: flags)
    }

    /// The number of body bytes for a stream in these frames.
    fileprivate static func bodyBytes(_ frames: [Frame], _ stream: UInt32) -> Int {
        var sum = 0
        for frame in frames where frame.type == 0 && frame.stream == stream { sum += frame.payload.count }
        return sum
    }

    fileprivate var short: String { "\(type)/\(flags)/\(stream)/\(payload.count)" }
}

/// nghttp2 as the client, with a record of what it sent and received.
private final class Nghttp2TestClient: ClientSessionOwner {
    struct Response {
        var path: String
        var sent: [UInt8]
        var body: [UInt8] = []
        var head = 0
        var status = ""
        var isEnded = false
        var closed: UInt32?
    }

    var session: ClientSession!
    var responses: [Response] = []
    var calls: [Int: Int] = [:]
    var consumesAtOnce = true
    var owed: [(slot: Int, serial: UInt64, count: Int)] = []

    init(_ limits: ClientSession.Limits) { session = ClientSession(owner: self, limits: limits) }

    func feed(_ bytes: [UInt8]) -> Bool { session.receive(bytes.rawSpan) }

    func responseStarted(_ slot: Int) { responses[calls[slot]!].head = session.withStream(slot) { $0.httpStatus } }

    func responseBody(_ slot: Int, _ bytes: RawSpan) {
        responses[calls[slot]!].body.append(bytes)
        owed.append((slot, session.withStream(slot) { $0.serial }, bytes.byteCount))
    }

    func responseEnded(_ slot: Int) {
        responses[calls[slot]!].status = session.withStream(slot) { String(decoding: $0.grpcStatus, as: UTF8.self) }
        responses[calls[slot]!].isEnded = true
    }

    func streamClosed(_ slot: Int, errorCode: UInt32, refused: Bool) {
        responses[calls.removeValue(forKey: slot)!].closed = errorCode
    }
    func settingsReceived() {}
    func goAwayReceived(errorCode: UInt32, text: String) { Issue.record("GOAWAY \(errorCode) \(text)") }
    func pingAcknowledged() {}
    func bodyQueueDrained(_ slot: Int) {}
}

@Suite struct ServerSessionTests {
    @Test func `large responses may be flushed between requests, never within one`() {
        var frames: [Frame] = []
        for stream in stride(from: UInt32(1), to: 17, by: 2) {
            frames.append(.call(stream))
            // END_STREAM in a separate frame, as some clients send it. Responding before it would reset the stream.
            frames.append(.message(stream, [UInt8](repeating: 1, count: 3000), flags: stream % 4 == 1 ? 0 : Frame.endStream))
            if stream % 4 == 1 { frames.append(Frame(.data, flags: Frame.endStream, stream: stream)) }
        }
        let whole = EchoSessionOwner.greeted()
        let soon = EchoSessionOwner.greeted()
        soon.sendsSoon = 4000
        // WINDOW_UPDATE and RST_STREAM frames may be sent at a different point.
        let responses = [soon, whole].map { $0.exchange(frames).filter { $0.type != Frame.Kind.windowUpdate.rawValue }.map(\.short) }
        #expect(responses[0] == responses[1] && responses[0].count == 8 * 3)
        let events = [soon, whole].map { $0.events.filter { !$0.hasPrefix("closed") } }
        #expect(events[0] == events[1] && soon.events.count == whole.events.count)
        // Two responses exceed 4,000 bytes, so every second request starts with an empty queue.
        var starts: [Int] = []
        var at = 0
        for frame in frames {
            if frame.type == Frame.Kind.headers.rawValue && frame.stream % 4 == 1 && frame.stream > 1 { starts.append(at) }
            at += frame.bytes.count
        }
        #expect(soon.stops == starts)
    }

    @Test(arguments: 0..<8) func `random calls of nghttp2's client come back whole`(_ seed: UInt64) {
        var random = SeededRandom(seed: seed)
        var serverLimits = ServerSession.Limits()
        var clientLimits = ClientSession.Limits()
        if seed % 2 == 1 {
            (clientLimits.streamWindow, clientLimits.connectionWindow) = (Int32.random(in: 10...5000, using: &random), 70_000)
            (serverLimits.streamWindow, serverLimits.connectionWindow) = (70_000, 80_000)
        }
        let server = EchoSessionOwner(serverLimits)
        if seed % 4 > 1 { server.sendsSoon = 10_000 }
        let client = Nghttp2TestClient(clientLimits)
        var left = 60
        var reset: Set<Int> = []
        var quiet = 0
        while quiet < 3 {
            quiet += 1
            for _ in 0..<min(left, Int.random(in: 0...10, using: &random)) {
                let own = "/y/\(Int.random(in: 0..<50, using: &random))"
                let path = ["/x", "/plain", "/fails", "/refused", own].randomElement(using: &random)!
                let size = Int.random(in: 0...(Bool.random(using: &random) ? 200 : 60_000), using: &random)
                let body = [UInt8](repeating: UInt8.random(in: 0...255, using: &random), count: size) + Array("\(left)".utf8)
                let metadata = Bool.random(using: &random) ? [("x-m-\(left % 7)", Array("\(left)".utf8))] : []
                let head = RequestHead.grpc(path: path, authority: "a", scheme: "http", userAgent: "t", metadata: metadata)
                guard let slot = client.session.request(head) else { break }
                client.calls[slot] = client.responses.count
                client.responses.append(Nghttp2TestClient.Response(path: path, sent: body))
                client.session.write(slot) { $0 += body }
                client.session.endBody(slot)
                left -= 1
            }
            var bytes: [UInt8] = []
            // Some are given up before they have been sent.
            if Bool.random(using: &random) { client.session.send(into: &bytes, limit: 100_000) }
            if Int.random(in: 0..<4, using: &random) == 0, let (slot, call) = client.calls.min(by: { $0.value < $1.value }) {
                if client.responses[call].closed == nil {
                    reset.insert(call)
                    client.session.reset(slot)
                }
            }
            client.session.send(into: &bytes, limit: 100_000)
            var at = 0
            while at < bytes.count {
                let end = min(bytes.count, at + Int.random(in: 1...(Bool.random(using: &random) ? 20 : 30_000), using: &random))
                #expect(server.feed(Array(bytes[at..<end])), "seed \(seed)")
                at = end
            }
            var response = server.takeSent()
            server.session.send(into: &response, limit: response.count + Int.random(in: 1...200_000, using: &random))
            let isTaken = client.feed(response)
            #expect(isTaken)
            if !bytes.isEmpty || !response.isEmpty || left > 0 { quiet = 0 }
            if Bool.random(using: &random) {
                for (slot, serial, count) in client.owed {
                    if client.session.isCurrent(slot, serial) {
                        client.session.consume(slot, count)
                    } else {
                        client.session.consumeOfConnection(count)
                    }
                }
                client.owed = []
                if quiet > 0 { quiet = 1 }
            } else if !client.owed.isEmpty {
                quiet = 0
            }
        }
        for (i, response) in client.responses.enumerated() where !reset.contains(i) {
            #expect(response.isEnded && response.closed == 0, "seed \(seed) call \(i) \(response.path) \(response.sent.count)")
            #expect(response.head == (response.path == "/plain" ? 404 : 200))
            let status = ["/plain": "", "/refused": "7", "/fails": "13"][response.path] ?? "0"
            #expect(response.status == status, "seed \(seed) call \(i) \(response.path)")
            #expect(response.body == (response.path == "/refused" ? [] : Array(response.path.utf8) + response.sent))
        }
        #expect(client.responses.count == 60)
        #expect(server.session.openStreams == 0 && server.session.queuedBytes == 0 && !server.session.wantsToSend, "seed \(seed)")
    }

    // MARK: Split and corrupted input

    /// Good traffic of every kind, as a client may send it.
    private func traffic(_ random: inout SeededRandom) -> [UInt8] {
        var bytes = RawHTTP2Connection.preface + Frame(.settings, Frame.setting(4, 30_000)).bytes
        var stream: UInt32 = 1
        for _ in 0..<Int.random(in: 1...25, using: &random) {
            let path = ["/x", "/x", "/plain", "/fails", "/refused", "/early", "/silent"].randomElement(using: &random)!
            let body = [UInt8](repeating: 7, count: Int.random(in: 0...300, using: &random))
            switch Int.random(in: 0..<9, using: &random) {
            case 0: bytes += Frame(.ping, [UInt8](repeating: 1, count: 8)).bytes
            case 1: bytes += Frame(.windowUpdate, stream: Bool.random(using: &random) ? 0 : stream, Frame.be32(1000)).bytes
            case 2: bytes += Frame(.reset, stream: stream, Frame.be32(8)).bytes
            case 3: bytes += Frame(.settings, Frame.setting(4, UInt32.random(in: 0...70_000, using: &random)) + Frame.setting(1, 0)).bytes
            case 4: bytes += Frame(type: 0xfa, flags: 3, stream: 5, payload: body).bytes
            case 5: bytes += Frame(.priority, stream: 3, [0, 0, 0, 0, 9]).bytes
            default:
                stream += 2
                let head = Frame.call(stream, path, flags: 0)
                let cut = Int.random(in: 0...head.payload.count, using: &random)
                bytes += Frame(.headers, stream: stream, Array(head.payload[..<cut])).bytes
                bytes += Frame(.continuation, flags: Frame.endHeaders, stream: stream, Array(head.payload[cut...])).bytes
                let padding = Bool.random(using: &random) ? [UInt8](repeating: 0, count: 20) : []
                bytes +=
                    padding.isEmpty
                    ? Frame(.data, stream: stream, body).bytes
                    : Frame(.data, flags: Frame.padded, stream: stream, [20] + body + padding).bytes
                bytes += Frame(.data, flags: Frame.endStream, stream: stream, body).bytes
            }
        }
        return bytes
    }

    private func outcome(_ bytes: [UInt8], _ cuts: () -> Int) -> (events: [String], output: [UInt8], shouldContinue: Bool) {
        let server = EchoSessionOwner()
        var at = 0
        var shouldContinue = true
        while at < bytes.count && shouldContinue {
            let end = min(bytes.count, at + max(1, cuts()))
            shouldContinue = server.feed(Array(bytes[at..<end]))
            at = end
        }
        let output = server.output()
        _ = Frame.parse(output)
        return (server.events, output, shouldContinue)
    }

    @Test(arguments: 0..<8) func `split or corrupted traffic gives the same result and never crashes`(_ seed: UInt64) {
        var random = SeededRandom(seed: seed)
        for round in 0..<6 {
            var bytes = traffic(&random)
            if round > 2 {
                for _ in 0..<Int.random(in: 1...6, using: &random) {
                    let at = Int.random(in: 24..<bytes.count, using: &random)
                    switch Int.random(in: 0..<3, using: &random) {
                    case 0: bytes[at] = UInt8.random(in: 0...255, using: &random)
                    case 1: bytes[at] ^= 1 << UInt8.random(in: 0...7, using: &random)
                    default: bytes.remove(at: at)
                    }
                }
            }
            let whole = outcome(bytes) { bytes.count }
            for step in [1, 5, 0] {
                let cut = outcome(bytes) { step == 0 ? Int.random(in: 1...200, using: &random) : step }
                #expect(cut.shouldContinue == whole.shouldContinue && cut.output == whole.output, "seed \(seed) round \(round)")
                #expect(cut.events == whole.events, "seed \(seed) round \(round)")
            }
        }
    }

    // MARK: Responses

    @Test func `a unary response is three frames, short ones once the peer knows the fields`() {
        let echo = EchoSessionOwner.greeted()
        let first = echo.exchange(.call(1), .message(1, [1, 2, 3]))
        #expect(first.map(\.type) == [1, 0, 1] && first.map(\.flags) == [4, 0, 5])
        let second = echo.exchange(.call(3), .message(3, [1, 2, 3]))
        #expect(second.map(\.payload) == [[0x88, 0xbf], Array("/x".utf8) + [0, 0, 0, 0, 3, 1, 2, 3], [0xbe]])
        var inflater = Nghttp2HeaderDecoder()
        for frames in [first, second] {
            #expect(inflater.fields(frames[0].payload) == [":status: 200", "content-type: application/grpc"])
            #expect(inflater.fields(frames[2].payload) == ["grpc-status: 0"])
        }
    }

    @Test func `the dynamic table is disabled if the peer shrinks it`() {
        let echo = EchoSessionOwner.greeted()
        var inflater = Nghttp2HeaderDecoder()
        func respond(_ stream: UInt32, _ path: String = "/x") -> [String] {
            echo.exchange(.call(stream, path), .message(stream, [])).filter { $0.type == 1 }.flatMap { inflater.fields($0.payload) }
        }
        let usual = [":status: 200", "content-type: application/grpc", "grpc-status: 0"]
        #expect(respond(1) == usual)
        _ = echo.exchange(Frame(.settings, Frame.setting(1, 0)), Frame(.settings, Frame.setting(1, 4096)))
        nghttp2_hd_inflate_change_table_size(inflater.pointer, 0)
        #expect(respond(3, "/refused") == usual.dropLast() + ["grpc-status: 7", "grpc-message: no"])
        #expect(respond(5) == usual)
        #expect(respond(7, "/fails") == usual.dropLast() + ["grpc-status: 13", "grpc-message: so it is"])
        #expect(respond(9) == usual)
    }

    @Test func `streams are interleaved and respect flow control`() {
        let echo = EchoSessionOwner.greeted(ServerSession.Limits(), Frame.setting(4, 40_000))
        let body = [UInt8](repeating: 1, count: 16_384)
        func call(_ stream: UInt32) -> [Frame] {
            [.call(stream)] + [Frame](repeating: Frame(.data, stream: stream, body), count: 3) + [
                Frame(.data, flags: 1, stream: stream, [2])
            ]
        }
        let frames = echo.exchange(call(1) + call(3)).filter { $0.type <= 1 }
        // The connection's window is 65 535 bytes and each stream's 40 000; streams alternate frame by frame.
        #expect(
            frames.map(\.short) == [
                "1/4/1/\(frames[0].payload.count)", "0/0/1/16384", "1/4/3/2", "0/0/3/16384", "0/0/1/16384", "0/0/3/16383",
            ])
        #expect(echo.session.queuedBytes == 2 * (49_153 + 2) - 65_535)
        // The stream has 7232 left, and the connection nothing.
        #expect(echo.exchange(Frame(.windowUpdate, stream: 3, Frame.be32(100_000))).isEmpty)
        let more = echo.exchange(Frame(.windowUpdate, Frame.be32(100_000)))
        #expect(Frame.bodyBytes(more, 1) == 7232)
        #expect(Frame.bodyBytes(more, 3) == 49_155 - 16_384 - 16_383)
        #expect(more.last { $0.stream == 3 }?.flags == 5)
        // A smaller initial window makes the remaining window negative, and updates must first make up for that.
        #expect(echo.exchange(Frame(.settings, Frame.setting(4, 10_000))).filter { $0.type == 0 }.isEmpty)
        #expect(echo.exchange(Frame(.windowUpdate, stream: 1, Frame.be32(30_000))).isEmpty)
        let rest = echo.exchange(Frame(.settings, Frame.setting(4, 20_000))).filter { $0.type <= 1 }
        #expect(Frame.bodyBytes(rest, 1) == 49_155 - 40_000 && rest.last?.flags == 5)
        #expect(echo.session.queuedBytes == 0 && echo.session.openStreams == 0)
    }

    @Test func `frames for closed streams affect only the header table and the connection window`() {
        var limits = ServerSession.Limits()
        limits.connectionWindow = 65_535
        let echo = EchoSessionOwner(limits)
        #expect(echo.feed(RawHTTP2Connection.preface + Frame(.settings).bytes))
        _ = echo.output()
        #expect(echo.exchange(.call(1, "/early")).map(\.short).last == "3/0/1/4")
        // Trailers that put a field into the table, for the stream that has just been reset.
        #expect(echo.exchange(Frame(.headers, flags: 5, stream: 1, [0x40, 1, 0x61, 1, 0x62])).isEmpty)
        #expect(echo.exchange(Frame(.headers, flags: 4, stream: 3, Frame.block(Frame.grpcFields) + [0xbe])).isEmpty)
        #expect(echo.events.last == "start 3 /test.Echo/Unary")
        let data = Frame(.data, flags: Frame.padded, stream: 1, [99] + [UInt8](repeating: 0, count: 16_000))
        #expect(echo.exchange(data, data).isEmpty)
        let back = echo.exchange(data)
        #expect(back.count == 1 && back[0].type == 8 && back[0].stream == 0 && back[0].number > 32_000)
        #expect(echo.exchange(Frame(.windowUpdate, stream: 1, Frame.be32(9)), Frame(.reset, stream: 1, Frame.be32(8))).isEmpty)
    }

    @Test func `windows are replenished for consumed bytes, padding included`() {
        let echo = EchoSessionOwner.greeted()
        echo.consumes = false
        let data = Frame(.data, flags: Frame.padded, stream: 1, [200] + [UInt8](repeating: 0, count: 16_000))
        #expect(echo.exchange([.call(1)] + [Frame](repeating: data, count: 16)).isEmpty)
        let over = echo.exchange(data)
        #expect(over.map(\.short) == ["3/0/1/4"] && over[0].number == 3)
        #expect(echo.events.last == "closed 1 3")
        echo.consumes = true
        // The connection's window is fully restored, except for credit that is still batched.
        let full = Frame(.data, stream: 3, [UInt8](repeating: 0, count: 16_384))
        let updates = echo.exchange([.call(3)] + [Frame](repeating: full, count: 600))
        var given = 0
        for frame in updates where frame.type == 8 && frame.stream == 0 { given += Int(frame.number) }
        let sent = 600 * 16_384 + 17 * 16_001
        #expect(given <= sent && given > sent - (1 << 23))
        #expect(updates.contains { $0.stream == 3 && $0.number >= 1 << 17 })
    }

    @Test(arguments: 0..<8) func `no byte is refunded twice, however its stream ends`(_ seed: UInt64) {
        var (random, limits) = (SeededRandom(seed: seed), ServerSession.Limits())
        limits.connectionWindow = 65_535
        let echo = EchoSessionOwner(limits)
        #expect(echo.feed(RawHTTP2Connection.preface + Frame(.settings).bytes))
        var (sent, refunded) = (0, 0)
        for stream in stride(from: 1 as UInt32, to: 400, by: 2) {
            echo.consumes = random.chance(1, in: 2)
            let padding = UInt8.random(in: 0...200, using: &random)
            let data = Frame(.data, flags: Frame.padded, stream: stream, [padding] + [UInt8](repeating: 0, count: 3000))
            let tooShort = Frame.request(stream, Frame.grpcFields + [("content-length", "4000")])
            let head = [.call(stream), .call(stream, "/early"), tooShort].randomElement(using: &random)!
            let bytes = [head, data, data, Frame(.reset, stream: stream, Frame.be32(8)), data].flatMap(\.bytes)
            let cut = Int.random(in: 0...bytes.count, using: &random)
            #expect(echo.feed(Array(bytes[..<cut])) && echo.feed(Array(bytes[cut...])), "seed \(seed)")
            sent += 3 * data.payload.count
            for frame in Frame.parse(echo.output()) where frame.type == 8 && frame.stream == 0 { refunded += Int(frame.number) }
            #expect(refunded <= sent && sent - refunded < Int(limits.connectionWindow) / 2, "seed \(seed)")
        }
    }

    @Test func `a flood of tiny DATA frames is passed on, and causes no flood of responses`() {
        let echo = EchoSessionOwner.greeted()
        let tiny = [Frame](repeating: Frame(.data, stream: 1, [1]), count: 100_000)
        #expect(echo.exchange([.call(1, "/silent")] + tiny + [Frame(.data, flags: Frame.endStream, stream: 1)]).isEmpty)
        #expect(echo.events.last == "end 1 /silent 100000")
    }

    @Test func `a connection error names the last stream that was taken`() {
        let echo = EchoSessionOwner.greeted()
        let frames = echo.exchange(.call(1), .call(5), Frame(.data, stream: 0, [1]), .call(7))
        #expect(frames.map(\.type) == [7] && frames[0].be32(0) == 5 && frames[0].be32(4) == 1)
        #expect(echo.session.isFinished && echo.session.isOver && !echo.events.contains("start 7 /x"))
        #expect(!echo.feed(Frame(.ping, [UInt8](repeating: 0, count: 8)).bytes))
    }

    @Test func `after GOAWAY open streams end and new ones are not taken`() {
        let echo = EchoSessionOwner.greeted()
        _ = echo.exchange(.call(1))
        echo.session.startDrain()
        #expect(echo.exchange(.call(3)).map { $0.be32(0) } == [0x7fff_ffff])
        echo.session.goAway(0, "bye")
        let away = echo.exchange(.call(5), .message(5, [1]))
        #expect(away.map(\.type) == [7] && away[0].be32(0) == 3 && away[0].payload.suffix(3) == Array("bye".utf8)[...])
        #expect(!echo.session.isOver)
        let responses = echo.exchange(.message(1, []), .message(3, []))
        #expect(responses.map(\.stream) == [1, 1, 1, 3, 3, 3] && echo.session.isOver)
    }

    @Test func `a peer's GOAWAY ends the connection after the last response`() {
        let echo = EchoSessionOwner.greeted()
        _ = echo.exchange(.call(1), Frame(.goAway, [UInt8](repeating: 0, count: 8)))
        #expect(!echo.session.isOver)
        #expect(echo.exchange(.message(1, [])).count == 3 && echo.session.isOver)
    }

    // MARK: Bounds

    /// A head that names a field of 3,000 bytes again and again, one byte each time.
    private func largeHead(_ stream: UInt32, first: Bool) -> Frame {
        let fields = [(":method", "POST"), (":scheme", "http"), (":path", "/silent"), ("content-type", "application/grpc")]
        let value = [UInt8](repeating: 0x61, count: 3_000)
        let named: [UInt8] = first ? [0x40, 1, 0x78, 127, 0xb9, 0x16] + value : [0xbe]
        return Frame(
            .headers, flags: Frame.endHeaders, stream: stream, Frame.block(fields) + named + [UInt8](repeating: 0xbe, count: 15))
    }

    @Test func `metadata that nobody reads is not kept`() {
        var limits = ServerSession.Limits()
        limits.metadataRead = ["token"]
        let room = StreamMemoryBudget()
        let echo = EchoSessionOwner.greeted(limits, room: room)
        _ = echo.exchange([largeHead(1, first: true)] + (1..<160).map { largeHead(UInt32($0) * 2 + 1, first: false) })
        #expect(echo.session.openStreams == 160 && room.kilobytes == 160, "a kilobyte a stream")
        _ = echo.exchange(.request(401, Frame.grpcFields + [("x", String(repeating: "x", count: 3_000)), ("token", "a"), ("token", "b")]))
        let slot = (0..<echo.session.slotCount).first { slot in echo.session.withStream(slot) { $0.streamID == 401 } }
        echo.session.withStream(slot ?? 0) { stream in
            #expect(stream.field("token") == [0x61] && stream.field("x") == nil && stream.path.elementsEqual("/test.Echo/Unary".utf8))
        }
    }

    @Test func `streams are charged for their memory and release it`() {
        let room = StreamMemoryBudget(kilobytesMax: 0)  // as if others had all of it
        let echo = EchoSessionOwner.greeted(room: room)
        let responses = echo.exchange([largeHead(1, first: true)] + (1..<100).map { largeHead(UInt32($0) * 2 + 1, first: false) })
        // 46 kB each, and the streams themselves.
        let open = echo.session.openStreams
        #expect(open == 21 && room.kilobytes <= StreamMemoryBudget.guaranteedKilobytes)
        #expect(responses.filter { $0.type == Frame.Kind.reset.rawValue && $0.number == HTTP2ErrorCode.refusedStream }.count == 100 - open)
        _ = echo.exchange((0..<100).map { Frame(.reset, stream: UInt32($0) * 2 + 1, Frame.be32(8)) })
        #expect(echo.session.openStreams == 0 && room.kilobytes == 32)
        _ = echo.exchange(
            (0..<1_100).map { .request(UInt32($0) * 2 + 1_001, Frame.grpcFields.map { $0 == ":path" ? ($0, "/silent") : ($0, $1) }) })
        #expect(echo.session.openStreams == StreamMemoryBudget.guaranteedKilobytes, "more than a busy client needs")
        _ = echo.exchange((0..<1_100).map { Frame(.reset, stream: UInt32($0) * 2 + 1_001, Frame.be32(8)) })
        echo.session.shrink()
        #expect(room.kilobytes == 0 && echo.session.slotCount == 0)
        #expect(echo.exchange(.call(9_001, "/x", flags: Frame.endHeaders | Frame.endStream)).count == 3, "and goes on")
        echo.session = nil
        #expect(room.kilobytes == 0)
    }

    @Test func `more streams than allowed are refused`() {
        var limits = ServerSession.Limits()
        limits.maxConcurrentStreams = 2
        let echo = EchoSessionOwner.greeted(limits)
        let frames = echo.exchange(.call(1), .call(3), .call(5))
        #expect(frames.map(\.short) == ["3/0/5/4"] && frames[0].number == 7)
        #expect(echo.exchange(.message(1, [])).count == 3)
        #expect(echo.exchange(.call(7)).isEmpty && echo.events.last == "start 7 /x")
    }

    @Test func `resets are counted, also those that the peer provokes`() {
        var limits = ServerSession.Limits()
        (limits.resetBurst, limits.resetsPerSecond) = (10, 0)
        for provoked in [false, true] {
            let echo = EchoSessionOwner.greeted(limits)
            for i in 0..<UInt32(11) {
                let stream = 2 * i + 1
                let kind: Frame.Kind = provoked ? .windowUpdate : .reset
                let bad = Frame(kind, stream: stream, Frame.be32(0))
                let frames = echo.exchange(.call(stream), bad)
                #expect(frames.map(\.type) == (i == 10 ? [7] : provoked ? [3] : []), "\(i)")
                if i == 10 { #expect(frames[0].be32(4) == 11) }
            }
        }
    }

    @Test func `a reset after the response has begun is not counted`() {
        var limits = ServerSession.Limits()
        limits.resetBurst = 1
        limits.resetsPerSecond = 0
        let echo = EchoSessionOwner.greeted(limits, Frame.setting(4, 1))
        for stream: UInt32 in [1, 3, 5] {
            _ = echo.exchange(.call(stream), .message(stream, [1, 2, 3]))
            #expect(echo.session.openStreams == 1)
            #expect(echo.exchange(Frame(.reset, stream: stream, Frame.be32(8))).isEmpty)
        }
    }

    @Test func `a thousand acknowledgements may wait, not one more`() {
        let ping = Frame(.ping, [1, 2, 3, 4, 5, 6, 7, 8])
        for count in [1000, 1001] {
            let echo = EchoSessionOwner.greeted()
            let frames = echo.exchange([Frame](repeating: ping, count: count))
            #expect(frames.filter { $0.type == 6 && $0.flags == 1 && $0.payload == ping.payload }.count == 1000)
            #expect(echo.session.isFinished == (count > 1000))
        }
    }

    @Test func `header blocks and empty frames have their bounds`() {
        for count in [8, 9] {
            let echo = EchoSessionOwner.greeted()
            var frames = [Frame.call(1, flags: 0)] + [Frame](repeating: Frame(.continuation, stream: 1), count: count - 1)
            frames.append(Frame(.continuation, flags: Frame.endHeaders, stream: 1))
            #expect(echo.exchange(frames).map(\.type) == (count == 8 ? [] : [7]))
        }
        var limits = ServerSession.Limits()
        limits.emptyFramesMax = 20
        let echo = EchoSessionOwner.greeted(limits)
        let empty = Frame(.data, stream: 1)
        #expect(echo.exchange([.call(1)] + [Frame](repeating: empty, count: 20) + [Frame(.data, stream: 1, [1])]).isEmpty)
        #expect(echo.exchange([Frame](repeating: empty, count: 21)).map { $0.be32(4) } == [11])
        // A head of many small fields counts 32 bytes for each.
        let long = EchoSessionOwner.greeted()
        let fields = (0..<1800).map { ("x\($0)", "1") }
        let frames = long.exchange([.request(1, Frame.grpcFields + fields)])
        #expect(frames.map(\.short) == ["3/0/1/4"])
        #expect(long.exchange(.call(3), .message(3, [])).count == 3)
    }
}

private struct Nghttp2HeaderDecoder {
    let pointer: OpaquePointer?

    init() {
        var made: OpaquePointer?
        nghttp2_hd_inflate_new(&made)
        pointer = made
    }

    mutating func fields(_ block: [UInt8]) -> [String] {
        var fields: [String] = []
        var at = 0
        while true {
            var value = nghttp2_nv()
            var flags: Int32 = 0
            let count = block.withUnsafeBufferPointer {
                nghttp2_hd_inflate_hd2(pointer, &value, &flags, $0.baseAddress! + at, block.count - at, 1)
            }
            guard count >= 0 else { return fields + ["error \(count)"] }
            at += Int(count)
            if flags & Int32(NGHTTP2_HD_INFLATE_EMIT.rawValue) != 0 {
                let name = String(decoding: UnsafeBufferPointer(start: value.name, count: value.namelen), as: UTF8.self)
                fields.append(name + ": " + String(decoding: UnsafeBufferPointer(start: value.value, count: value.valuelen), as: UTF8.self))
            }
            if flags & Int32(NGHTTP2_HD_INFLATE_FINAL.rawValue) != 0 { break }
        }
        nghttp2_hd_inflate_end_headers(pointer)
        return fields
    }
}
