// Our end of a stream that a member opened with us. Messages for it go into the response to its GET, which never ends.
//
// Each message is encoded once, straight into the connection's buffer as a chunk. All messages of one loop iteration leave in one write.

import Primitives
import Raft
import RaftWire
import Transport

enum RaftStreamKind: String, CaseIterable {
    case append = "msgapp"
    case message = "message"
}

final class RaftStreamWriter: CallCancellationObserver {
    /// The most bytes queued for a slow peer. Further messages are dropped and reported to Raft, which falls back to probing.
    static let queueBytesMax = 64 << 20

    let kind: RaftStreamKind
    let call: ServerCall
    private let server: HTTPServer
    /// Nil unless the member has agreed to compression.
    private let compressor: EntryCompressor?
    private var encoder = AppendStreamEncoder()
    private let closed: (RaftStreamWriter) -> Void

    /// `closed` is called when the member closes the stream, but not after `close`.
    init(
        _ kind: RaftStreamKind, _ call: ServerCall, _ server: HTTPServer, _ compressor: EntryCompressor?,
        closed: @escaping (RaftStreamWriter) -> Void
    ) {
        self.kind = kind
        self.call = call
        self.server = server
        self.compressor = compressor
        self.closed = closed
        server.observe(call, self)
    }

    enum SendResult: Equatable {
        case sent(bytes: Int, saved: Int)
        case full
        case gone
    }

    var queuedBytes: Int { server.queuedBytes(call) }

    func send(_ message: Message) -> SendResult {
        guard server.isOpen(call) else { return .gone }
        guard queuedBytes < RaftStreamWriter.queueBytesMax else { return .full }
        var (message, bytes) = (message, 0)
        let saved = compressor?.compress(&message) ?? 0
        server.sendChunk(call) { output in
            let start = output.count
            switch kind {
            case .append: encoder.append(message, to: &output)
            case .message: MessageStreamEncoder.append(message, to: &output)
            }
            bytes = output.count - start
        }
        return .sent(bytes: bytes, saved: saved)
    }

    /// Sends a keep-alive, because a peer that receives nothing for five seconds closes the stream.
    func sendLinkHeartbeat() {
        // No heartbeat is needed while messages are queued.
        guard server.isOpen(call), queuedBytes == 0 else { return }
        server.sendChunk(call) { output in
            switch kind {
            case .append: AppendStreamEncoder.appendLinkHeartbeat(to: &output)
            case .message: MessageStreamEncoder.appendLinkHeartbeat(to: &output)
            }
        }
    }

    func close() { server.abort(call) }

    func cancelled(_ call: ServerCall) { closed(self) }
}
