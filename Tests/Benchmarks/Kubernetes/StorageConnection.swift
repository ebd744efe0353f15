// An API server's connection for one resource, with unary calls and one watch. Unlike `LoadConnection`, it sends messages of several frames
// under flow control, has no limit on open calls, and does not assemble watch responses.

import Glibc
import Primitives
import TLS

struct StorageEndpoint {
    var host = "127.0.0.1"
    var port: Int
}

enum StorageMethod: String {
    case txn = "KV/Txn", range = "KV/Range", compact = "KV/Compact", watch = "Watch/Watch"
    case leaseGrant = "Lease/LeaseGrant", status = "Maintenance/Status"
}

/// `Call` is the caller's description of a call, which it gets back with the response. The unsafe expressions pass ranges of the
/// connection's own arrays to system calls.
final class StorageConnection<Call> {
    private enum Frame: UInt8 { case data = 0, headers = 1, reset = 3, settings = 4, ping = 6, goAway = 7, windowUpdate = 8 }

    private static var frameBytesMax: Int { 16_384 }
    private static var initialWindow: Int { 65_535 }
    /// The largest window that gRPC for Go grows to.
    private static var receiveWindow: Int { 16 << 20 }

    let descriptor: Int32
    private(set) var isBroken = false
    /// Calls that have ended, for the caller to remove. The response is nil if the call failed.
    var ended: [(call: Call, response: Bytes?)] = []
    /// What the watch has received, for the caller to remove.
    var watchItems: [WatchScanner.Item] = []

    private let tls: TLSSession?
    /// With TLS: what waits for the socket, and what was last decrypted.
    private var encrypted: Bytes = []
    private var decrypted: Bytes = []
    private var calls: [Int: (call: Call, response: Bytes)] = [:]
    private var lastStream = -1
    private var watchStream: Int?
    private var scanner = WatchScanner()
    private var input = Bytes(repeating: 0, count: 1 << 18)
    private var filled = 0
    private var output = Bytes("PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".utf8)
    /// The request on `lastStream`, and how much of it is in frames. The rest waits for the send window.
    private var request: Bytes = []
    private var framed = 0
    private var sendWindow = initialWindow
    private var unacknowledged = (connection: 0, watch: 0)
    /// The paths in the peer's HPACK table, newest first. The three other fields follow them.
    private var indexedMethods: [StorageMethod] = []

    init?(_ endpoint: StorageEndpoint, tls context: TLSContext?) {
        guard let descriptor = LoadConnection.connect(endpoint.port, host: endpoint.host) else { return nil }
        self.descriptor = descriptor
        tls = context?.makeClientSession(host: endpoint.host)
        tls?.start(cipher: &encrypted)
        appendHeader(.settings, length: 6)
        append(4, width: 2)  // SETTINGS_INITIAL_WINDOW_SIZE
        append(Self.receiveWindow, width: 4)
        appendWindowUpdate(Self.receiveWindow - Self.initialWindow, stream: 0)
    }

    deinit { close(descriptor) }

    var acceptsCall: Bool { framed == request.count && output.count + encrypted.count < 1 << 17 && !isBroken }
    var wantsToWrite: Bool { !encrypted.isEmpty || !output.isEmpty && tls?.isEstablished != false }

    /// Starts a call, or the watch if `call` is nil. `encode` appends the request message.
    func start(_ method: StorageMethod, _ call: Call?, encode: (inout Bytes) -> Void) {
        invariant(framed == request.count, "the previous request is still being sent")
        lastStream += 2
        if let call { calls[lastStream] = (call, []) } else { watchStream = lastStream }
        appendHead(method)
        request.removeAll(keepingCapacity: true)
        request.append(contentsOf: repeatElement(0, count: 5))
        encode(&request)
        if request.count > Self.initialWindow { fail("a request of \(request.count) bytes exceeds a stream's initial window") }
        (request[3], request[4]) = (UInt8((request.count - 5) >> 8), UInt8((request.count - 5) & 0xff))
        framed = 0
        appendRequestFrames()
    }

    func flush() {
        guard wantsToWrite else { return }
        guard let tls else { return send(&output) }
        if tls.isEstablished {
            let plain = output
            output = []
            guard tls.encrypt(plain.rawSpan, cipher: &encrypted) else { return abandon() }
        }
        send(&encrypted)
    }

    private func send(_ bytes: inout Bytes) {
        let count = unsafe Glibc.send(descriptor, bytes, bytes.count, Int32(MSG_NOSIGNAL))
        if count >= 0 { bytes.removeSubrange(..<count) } else if errno != EAGAIN && errno != EINTR { abandon() }
    }

    /// Replaces the `count` bytes after `filled` with their plaintext, and returns its length.
    private func decrypt(_ count: Int, with tls: TLSSession) -> Int {
        decrypted.removeAll(keepingCapacity: true)
        do {
            let bytes = input
            if !tls.receive(bytes.rawSpan.extracting(filled..<filled + count), plain: &decrypted, cipher: &encrypted) { abandon() }
        }
        if let failure = tls.reason { fail("TLS: \(failure)") }
        input.replaceSubrange(filled..<filled + decrypted.count, with: decrypted)
        return decrypted.count
    }

    /// Reads once, and returns whether more input may be waiting.
    func read() -> Bool {
        // The bytes may complete a TLS record that began in an earlier read.
        let start = filled
        let room = input.count - filled - Self.frameBytesMax
        let count = unsafe input.withUnsafeMutableBytes { unsafe recv(descriptor, $0.baseAddress! + start, room, 0) }
        guard count > 0 else {
            if count == 0 || (errno != EAGAIN && errno != EINTR) { abandon() }
            return false
        }
        filled += tls.map { decrypt(count, with: $0) } ?? count
        var offset = 0
        while filled - offset >= 9, case let end = offset + 9 + number(at: offset, width: 3), end <= filled {
            if let frame = Frame(rawValue: input[offset + 3]) {
                handle(frame, flags: input[offset + 4], stream: number(at: offset + 5, width: 4), payload: offset + 9..<end)
            }
            offset = end
        }
        filled -= offset
        unsafe input.withUnsafeMutableBytes { _ = unsafe memmove($0.baseAddress!, $0.baseAddress! + offset, filled) }
        if unacknowledged.connection > Self.receiveWindow / 4 {
            appendWindowUpdate(unacknowledged.connection, stream: 0)
            if let watchStream, unacknowledged.watch > 0 { appendWindowUpdate(unacknowledged.watch, stream: watchStream) }
            unacknowledged = (0, 0)
        }
        appendRequestFrames()
        return count == room
    }

    /// Fails all open calls. The connection cannot be used afterwards.
    func abandon() {
        isBroken = true
        for open in calls.values { ended.append((open.call, nil)) }
        calls = [:]
    }

    private func handle(_ frame: Frame, flags: UInt8, stream: Int, payload: Range<Int>) {
        // END_STREAM for headers, and ACK for settings and pings.
        let hasFirstFlag = flags & 1 != 0
        switch frame {
        case .data:
            unacknowledged.connection += payload.count
            if stream == watchStream {
                unacknowledged.watch += payload.count
                let bytes = input
                scanner.scan(bytes.span.extracting(payload), into: &watchItems)
            } else {
                calls[stream]?.response.append(contentsOf: input[payload])
            }
        case .headers where hasFirstFlag, .reset:
            if stream == watchStream { abandon() }
            guard var open = calls.removeValue(forKey: stream) else { return }
            // gRPC reports an error with trailers and no message.
            guard frame == .headers, open.response.count >= 5 else { return ended.append((open.call, nil)) }
            open.response.removeFirst(5)
            ended.append((open.call, open.response))
        case .settings where !hasFirstFlag: appendHeader(.settings, length: 0, flags: 1)
        case .ping where !hasFirstFlag:
            appendHeader(.ping, length: payload.count, flags: 1)
            output.append(contentsOf: input[payload])
        case .goAway: abandon()
        case .windowUpdate where stream == 0: sendWindow += number(at: payload.lowerBound, width: 4)
        default: break
        }
    }

    private func appendHead(_ method: StorageMethod) {
        func literal(_ text: String) -> Bytes { [UInt8(text.utf8.count)] + text.utf8 }
        let known = UInt8(indexedMethods.count)
        // 0x80 marks an index, where the dynamic table starts at 62, and 0x40 a new entry. All heads start with POST and http.
        var head: Bytes
        if lastStream == 1 {
            // This path is not indexed, so that all paths come before the other fields in the table.
            head = [0x83, 0x86, 0x04] + literal("/etcdserverpb." + method.rawValue)
            head += [0x41] + literal("127.0.0.1")
            head += [0x5f] + literal("application/grpc")
            head += [0x40] + literal("te") + literal("trailers")
        } else if let index = indexedMethods.firstIndex(of: method) {
            head = [0x83, 0x86, 0xbe + UInt8(index), 0xc0 + known, 0xbf + known, 0xbe + known]
        } else {
            indexedMethods.insert(method, at: 0)
            head = [0x83, 0x86, 0x44] + literal("/etcdserverpb." + method.rawValue)
            head += [0xc1 + known, 0xc0 + known, 0xbf + known]
        }
        appendHeader(.headers, length: head.count, flags: 4, stream: lastStream)
        output.append(contentsOf: head)
    }

    private func appendRequestFrames() {
        while case let count = min(request.count - framed, sendWindow, Self.frameBytesMax), count > 0 {
            let endsStream = framed + count == request.count && lastStream != watchStream
            appendHeader(.data, length: count, flags: endsStream ? 1 : 0, stream: lastStream)
            output.append(contentsOf: request[framed..<framed + count])
            framed += count
            sendWindow -= count
        }
    }

    private func appendWindowUpdate(_ increment: Int, stream: Int) {
        appendHeader(.windowUpdate, length: 4, stream: stream)
        append(increment, width: 4)
    }

    private func appendHeader(_ frame: Frame, length: Int, flags: UInt8 = 0, stream: Int = 0) {
        append(length, width: 3)
        output.append(frame.rawValue)
        output.append(flags)
        append(stream, width: 4)
    }

    private func append(_ number: Int, width: Int) {
        for i in (0..<width).reversed() { output.append(UInt8(truncatingIfNeeded: number >> (8 * i))) }
    }

    private func number(at offset: Int, width: Int) -> Int { (offset..<offset + width).reduce(0) { $0 << 8 | Int(input[$1]) } }
}
