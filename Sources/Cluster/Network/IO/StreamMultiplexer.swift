// Carries TCP connections over one byte stream, which is an SSH session (ADR 53). One end asks for connections, and the other, the relay,
// opens them. A frame has a kind (1 byte), a stream number (4), a length (4) and a payload.
//
// There is no flow control for a single stream: Covey's clients always read, and HTTP/2 limits what is in flight.

import Glibc
import Linux

package final class StreamMultiplexer: Sendable {
    private enum Kind: UInt8 {
        /// The payload has a port and the addresses to try, separated by blanks.
        case open = 1
        /// The payload is an error number as text, or 0.
        case opened
        case data
        case close
    }

    /// Closed once neither direction uses it.
    private final class Stream: Sendable {
        let descriptor: Int32
        let outcome = BlockingQueue<Int32>()

        init(_ descriptor: Int32) { self.descriptor = descriptor }
        deinit { Glibc.close(descriptor) }
    }

    private struct State {
        var streams: [UInt32: Stream] = [:]
        var lastNumber: UInt32 = 0
        var hasEnded = false
    }

    /// It precedes the frames, because a login shell may print anything first.
    private static let greeting = Array("::covey-relay-1::".utf8)
    private static let noiseMax = 1 << 20
    private static let payloadMax = 64 << 10
    private static let connectTimeout: UInt64 = 3_000_000_000

    private let input: Int32
    private let output: Mutex<Int32>
    private let state = Mutex(State())

    private init(input: Int32, output: Int32) {
        self.input = input
        self.output = Mutex(output)
    }

    deinit { Glibc.close(input) }

    /// Serves as the relay on standard input and output, until the input ends.
    package static func relay() {
        signal(SIGPIPE, SIG_IGN)
        StandardStreams.write(STDOUT_FILENO, greeting)
        StreamMultiplexer(input: STDIN_FILENO, output: STDOUT_FILENO).run(isRelay: true)
    }

    /// Takes over a socket that leads to a relay, and waits for its greeting. Nil if the relay does not start.
    package static func connect(over socket: Int32) -> StreamMultiplexer? {
        let multiplexer = StreamMultiplexer(input: socket, output: socket)
        var recent: [UInt8] = []
        for _ in 0..<noiseMax {
            guard let byte = multiplexer.read(1) else { return nil }
            recent = Array((recent + byte).suffix(greeting.count))
            if recent == greeting { return multiplexer }
        }
        return nil
    }

    /// Passes data on until the relay ends.
    package func run() { run(isRelay: false) }

    /// Returns a non-blocking socket whose other end the relay has connected to one of the addresses.
    package func open(_ addresses: [String], _ port: Int, timeout: UInt64) throws(SystemError) -> Int32 {
        var ends: [Int32] = [-1, -1]
        guard unsafe socketpair(AF_UNIX, Int32(SOCK_STREAM.rawValue | SOCK_CLOEXEC.rawValue), 0, &ends) == 0 else {
            throw SystemError("socketpair")
        }
        let stream = Stream(ends[1])
        let number = state.withLock { state -> UInt32? in
            guard !state.hasEnded else { return nil }
            state.lastNumber += 1
            state.streams[state.lastNumber] = stream
            return state.lastNumber
        }
        if let number { send(.open, number, Array(([String(port)] + addresses).joined(separator: " ").utf8)) }
        let code = number == nil ? ECONNRESET : stream.outcome.takeAll(atMost: timeout)?.first ?? ETIMEDOUT
        guard let number, code == 0 else {
            if let number { end(number) }
            Glibc.close(ends[0])
            throw SystemError("connect", code: code)
        }
        _ = fcntl(ends[0], F_SETFL, O_NONBLOCK)
        BackgroundThread.detach(name: "tunnel") { [self] in forward(stream, number) }
        return ends[0]
    }

    // MARK: Frames

    private func run(isRelay: Bool) {
        func integer(_ bytes: ArraySlice<UInt8>) -> UInt32 { bytes.reduce(0) { $0 << 8 | UInt32($1) } }
        while let header = read(9), let kind = Kind(rawValue: header[0]), integer(header[5...]) <= Self.payloadMax,
            let payload = read(Int(integer(header[5...])))
        {
            let number = integer(header[1..<5])
            let stream = state.withLock { $0.streams[number] }
            switch kind {
            case .open where isRelay: BackgroundThread.detach(name: "relay") { [self] in serve(number, payload) }
            case .opened where stream != nil: stream?.outcome.push(Int32(String(decoding: payload, as: UTF8.self)) ?? EPROTO)
            // The caller has given up.
            case .open, .opened: send(.close, number)
            case .data: if let stream, !Self.write(payload, to: stream.descriptor) { end(number) }
            case .close: end(number)
            }
        }
        let numbers = state.withLock { state in
            state.hasEnded = true
            return Array(state.streams.keys)
        }
        for number in numbers { end(number) }
        shutdown(input, Int32(SHUT_RDWR))
    }

    private func serve(_ number: UInt32, _ request: [UInt8]) {
        let words = String(decoding: request, as: UTF8.self).split(separator: " ").map(String.init)
        let port = words.first.flatMap { Int($0) } ?? 0
        let stream: Stream
        do throws(SystemError) {
            stream = Stream(try Socket.openDirectly(Array(words.dropFirst()), port, timeout: Self.connectTimeout))
        } catch { return send(.opened, number, Array(String(error.code).utf8)) }
        _ = fcntl(stream.descriptor, F_SETFL, 0)
        state.withLock { $0.streams[number] = stream }
        send(.opened, number, Array("0".utf8))
        forward(stream, number)
    }

    private func forward(_ stream: Stream, _ number: UInt32) {
        var buffer = [UInt8](repeating: 0, count: Self.payloadMax)
        while true {
            let count = unsafe Glibc.read(stream.descriptor, &buffer, Self.payloadMax)
            if count < 0, errno == EINTR { continue }
            guard count > 0 else { break }
            send(.data, number, Array(buffer[..<count]))
        }
        send(.close, number)
        end(number)
    }

    private func end(_ number: UInt32) {
        guard let stream = state.withLock({ $0.streams.removeValue(forKey: number) }) else { return }
        stream.outcome.push(ECONNRESET)
        shutdown(stream.descriptor, Int32(SHUT_RDWR))
    }

    /// If the session has ended, `run` notices that.
    private func send(_ kind: Kind, _ number: UInt32, _ payload: [UInt8] = []) {
        let integers = [number, UInt32(payload.count)].flatMap { value in [24, 16, 8, 0].map { UInt8(truncatingIfNeeded: value >> $0) } }
        output.withLock { _ = Self.write([kind.rawValue] + integers + payload, to: $0) }
    }

    /// Nil at the end of the input.
    private func read(_ length: Int) -> [UInt8]? {
        var bytes = [UInt8](repeating: 0, count: length)
        var done = 0
        while done < length {
            let count = unsafe bytes.withUnsafeMutableBytes { unsafe Glibc.read(input, $0.baseAddress! + done, length - done) }
            if count < 0, errno == EINTR { continue }
            guard count > 0 else { return nil }
            done += count
        }
        return bytes
    }

    /// A closed socket must not end the process with SIGPIPE.
    private static func write(_ bytes: [UInt8], to descriptor: Int32) -> Bool {
        var rest = bytes[...]
        while !rest.isEmpty {
            let count = unsafe rest.withUnsafeBytes { unsafe Glibc.send(descriptor, $0.baseAddress, $0.count, Int32(MSG_NOSIGNAL)) }
            if count < 0, errno == ENOTSOCK { return StandardStreams.write(descriptor, bytes) }
            guard count > 0 || errno == EINTR else { return false }
            rest = rest.dropFirst(max(0, count))
        }
        return true
    }
}
