// The stream for all messages except appends and snapshots. Each message is preceded by its length.
//
//     00 00 00 00 00 00 00 38  <56 bytes>      a heartbeat with sender and recipient 0 keeps the link alive

import Primitives
import Raft

package enum MessageStreamEncoder {
    package static func append(_ message: Message, to bytes: inout Bytes) {
        bytes.appendBigEndian64(UInt64(RaftMessageCodec.size(message)))
        RaftMessageCodec.append(message, to: &bytes)
    }

    package static func appendLinkHeartbeat(to bytes: inout Bytes) {
        append(Message(.heartbeat, to: .none, from: .none), to: &bytes)
    }
}

package struct MessageStreamDecoder {
    package static let frameBytesMax = 512 << 20

    private var assembler = FrameAssembler()
    private var need = 8
    private var inBody = false
    private let frameBytesMax: Int

    package init(frameBytesMax: Int = frameBytesMax) { self.frameBytesMax = frameBytesMax }

    /// Calls `deliver` for each complete message except link heartbeats, and `foreign` for unknown kinds. After an error the stream
    /// cannot continue.
    package mutating func feed(
        _ bytes: RawSpan, foreign: (PeerWireError) -> Void = { _ in }, _ deliver: (Message) -> Void
    ) throws(PeerWireError) {
        if bytes.byteCount == 0 { return }
        try assembler.feed(bytes, need: &need) { chunk throws(PeerWireError) in
            if !inBody {
                let length = chunk.bigEndian64
                guard length <= UInt64(frameBytesMax) else { throw .tooLarge(length, limit: frameBytesMax) }
                inBody = true
                return Int(length)
            }
            inBody = false
            do throws(PeerWireError) {
                let message = try RaftMessageCodec.decode(chunk)
                if !RaftMessageCodec.isLinkHeartbeat(message) { deliver(message) }
            } catch {
                guard case .unknownMessageKind = error else { throw error }
                foreign(error)
            }
            return 8
        }
    }
}
