// A hand-written gRPC client with just enough HTTP/2 for calls. A library would refuse to send invalid messages.

import Primitives

final class GRPCFuzzConnection: FuzzConnection {
    private static let openMax = 64
    private static let pendingBytesMax = 1 << 18
    private static let timeout: UInt64 = 100_000_000

    let address: FuzzAddress
    private var maker: GRPCCallGenerator
    private var pipe = BufferedSocket()
    private var next: UInt32 = 1
    /// The open calls, oldest first. Calls that do not finish are cancelled when the limit is reached.
    private var open: [UInt32] = []
    private var sendWindow = 0
    private var unacknowledged = 0
    /// When the limit of open calls was reached; 0 while below it.
    private var filled: UInt64 = 0
    private(set) var sent: UInt64 = 0
    private(set) var responded: UInt64 = 0
    private(set) var succeeded: UInt64 = 0

    init(_ address: FuzzAddress, _ maker: GRPCCallGenerator) {
        self.address = address
        self.maker = maker
    }

    var descriptor: Int32 { pipe.descriptor }
    var isConnected: Bool { pipe.descriptor >= 0 }
    var wantsToWrite: Bool { !pipe.output.isEmpty }

    func connect() -> Bool {
        guard pipe.connect(address) else { return false }
        (next, open, sendWindow, unacknowledged, filled) = (1, [], 65_535, 0, 0)
        pipe.output = Array("PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".utf8)
        frame(4, 0, 0, [0, 4, 0x40, 0, 0, 0])
        frame(8, 0, 0, [0x3f, 0, 0, 0])
        return true
    }

    func fill(now: UInt64) {
        while isConnected, pipe.output.count < GRPCFuzzConnection.pendingBytesMax, sendWindow > 20_000 {
            if open.count >= GRPCFuzzConnection.openMax {
                if filled == 0 { filled = now }
                // Cancel the older half of the open calls, so that new ones can start.
                guard now &- filled > GRPCFuzzConnection.timeout else { return }
                filled = 0
                for stream in open.prefix(GRPCFuzzConnection.openMax / 2) { frame(3, 0, stream, [0, 0, 0, 8]) }
                open.removeFirst(GRPCFuzzConnection.openMax / 2)
                return
            }
            // Connections are replaced from time to time.
            if next > 200_000 { return pipe.close() }
            let call = maker.next()
            let stream = next
            next += 2
            frame(1, 4, stream, call.head)
            for (i, message) in call.messages.enumerated() {
                let isLast = i == call.messages.count - 1
                let size = UInt32(message.count)
                let prefix: [UInt8] = [0] + [24, 16, 8, 0].map { UInt8(truncatingIfNeeded: size >> $0) }
                frame(0, isLast && call.ends ? 1 : 0, stream, prefix + message)
                sendWindow -= message.count + 5
            }
            open.append(stream)
            sent += 1
        }
    }

    func work(now: UInt64) {
        let shouldContinue = pipe.work()
        var at = 0
        while pipe.input.count - at >= 9 {
            let head = pipe.input[at..<at + 9].map { Int($0) }
            let length = head[0] << 16 | head[1] << 8 | head[2]
            guard pipe.input.count - at >= 9 + length else { break }
            let stream = UInt32(head[5] & 0x7f) << 24 | UInt32(head[6]) << 16 | UInt32(head[7]) << 8 | UInt32(head[8])
            handleFrame(head[3], head[4], stream, pipe.input[at + 9..<at + 9 + length])
            at += 9 + length
        }
        pipe.input.removeSubrange(..<min(at, pipe.input.count))
        if unacknowledged > 1 << 20 {
            frame(8, 0, 0, [24, 16, 8, 0].map { UInt8(truncatingIfNeeded: unacknowledged >> $0) })
            unacknowledged = 0
        }
        if !shouldContinue { pipe.close() }
    }

    private func handleFrame(_ type: Int, _ flags: Int, _ stream: UInt32, _ payload: ArraySlice<UInt8>) {
        switch type {
        case 0:
            unacknowledged += payload.count
            if payload.count >= 5 { succeeded += 1 }
            if flags & 1 != 0 { ended(stream) }
        case 1 where flags & 1 != 0, 3: ended(stream)
        case 4 where flags & 1 == 0: frame(4, 1, 0, [])
        case 6 where flags & 1 == 0: frame(6, 1, 0, Array(payload))
        case 8 where stream == 0: sendWindow += payload.reduce(0) { $0 << 8 | Int($1) }
        default: break
        }
    }

    private func ended(_ stream: UInt32) {
        responded += 1
        if let place = open.firstIndex(of: stream) {
            open.remove(at: place)
            filled = 0
        }
    }

    private func frame(_ type: UInt8, _ flags: UInt8, _ stream: UInt32, _ payload: [UInt8]) {
        let count = payload.count
        pipe.output += [UInt8(count >> 16 & 0xff), UInt8(count >> 8 & 0xff), UInt8(count & 0xff), type, flags]
        pipe.output += [24, 16, 8, 0].map { UInt8(truncatingIfNeeded: stream >> $0) }
        pipe.output += payload
    }
}
