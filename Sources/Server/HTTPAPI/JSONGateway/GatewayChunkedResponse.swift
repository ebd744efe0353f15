// Sends a large response through the JSON gateway chunk by chunk: read, converted and sent. Neither HTTP nor a WebSocket needs the length
// in advance.

import API
import GRPC
import JSON
import Linux
import MVCC
import Primitives
import Protobuf
import Replica
import StateMachine
import Transport

final class GatewayChunkedResponse: LongRead {
    /// Sends a chunk of the JSON text. Returns false if the client has disconnected.
    typealias ChunkSender = (_ text: Bytes, _ isLast: Bool) -> Bool

    /// Chunks are smaller than for gRPC, because JSON costs several times as much as copying.
    static let chunkBytes = 32 << 10
    private static let queuedMax = 512 << 10
    private static let pollInterval: UInt64 = 5_000_000

    // Unowned: its long reads own this response.
    private unowned let api: ClientAPI
    private let call: ServerCall
    private let callMetrics: GatewayCallMetrics
    private let lifetime: CallLifetime
    private let send: ChunkSender
    private var json: StreamingProtobufToJSON
    /// Nil once the response is complete.
    private var chunks: ChunkReader?
    private var isMeasured: Bool
    /// The current protobuf chunk. Its first `converted` bytes have been converted to JSON.
    private var chunk: Bytes = []
    private var converted = 0

    init(_ api: ClientAPI, _ call: GatewayCall, _ rest: ResponseCursor, _ count: GatewayCallMetrics, _ send: @escaping ChunkSender) {
        self.api = api
        self.call = call.serverCall
        self.callMetrics = count
        lifetime = call.lifetime
        self.send = send
        json = StreamingProtobufToJSON(call.method.response)
        isMeasured = !rest.hasInnerLengths
        chunks = ChunkReader(api.longReads, rest, for: self)
    }

    var connection: Int32 { call.connection }
    var queuedBytes: Int { api.server.queuedBytes(call) }
    var revision: Int64? { chunks?.cursor.revision }

    func start(_ beginning: Bytes) {
        chunk = beginning
        lifetime.whenCancelled { [self] in _ = fail($0.code) }
        api.longReads.begin(self)
    }

    func runStep() -> Bool {
        guard let chunks else { return false }
        if queuedBytes > GatewayChunkedResponse.queuedMax {
            resumeWhenDrained()
            return false
        }
        do throws(GRPCStatus) {
            if !isMeasured {
                isMeasured = try chunks.measure()
                return true
            }
            if converted == chunk.count {
                guard let next = try chunks.next(weightMax: GatewayChunkedResponse.chunkBytes) else { return false }
                (chunk, converted) = (next, 0)
            }
        } catch { return fail(error.code) }
        let (chunk, part) = (chunk, converted..<min(chunk.count, converted + GatewayChunkedResponse.chunkBytes))
        converted = part.upperBound
        callMetrics.sent(part.count)
        let isLast = converted == chunk.count && chunks.isFinished
        let text = json.text(chunk.rawSpan.extracting(part), isLast: isLast)
        if isLast { end(.ok) }
        if !text.isEmpty, !send(text, isLast) { end(.cancelled) }
        return self.chunks != nil
    }

    /// A step would count as progress, and a client that has stopped reading would hold up a compaction.
    private func resumeWhenDrained() {
        api.member.loop.schedule(after: GatewayChunkedResponse.pollInterval) { [weak self] in
            guard let self, chunks != nil else { return }
            if queuedBytes > GatewayChunkedResponse.queuedMax { resumeWhenDrained() } else { api.longReads.resume(self) }
        }
    }

    /// Aborts the response. The HTTP status has already been sent, so this is the only way to signal that the body is incomplete.
    private func fail(_ code: GRPCCode) -> Bool {
        end(code)
        api.server.abort(call)
        return false
    }

    func abort() { _ = fail(.unavailable) }

    private func end(_ code: GRPCCode) {
        guard chunks != nil else { return }
        // Releasing the reader unpins its revision, so that compaction can proceed.
        chunks = nil
        lifetime.finish()
        callMetrics.ended(code)
        api.longReads.end(self)
    }
}

extension StreamingProtobufToJSON {
    mutating func text(_ chunk: RawSpan, isLast: Bool) -> Bytes {
        do throws(WireError) { return try convert(chunk, isLast: isLast) } catch { unreachable("a response cannot be decoded: \(error)") }
    }
}
