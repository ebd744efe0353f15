// Streams a large unary response as fast as the client consumes it. Less than a megabyte of it is in memory at a time.

import GRPC
import MVCC
import Primitives
import Replica
import StateMachine
import Transport

final class ChunkedResponse: LongRead, LargeResponseSource {
    // Unowned: it owns this read until the read ends.
    private unowned let longReads: LongReads
    private let call: ServerCall
    /// Nil once the response is complete.
    private var chunks: ChunkReader?
    private var isAnnounced = false
    /// The client has consumed most of what was sent.
    private var isWritable = false

    init(_ longReads: LongReads, _ call: ServerCall, _ rest: ResponseCursor) {
        self.longReads = longReads
        self.call = call
        chunks = ChunkReader(longReads, rest, for: self)
        longReads.server.setResponseSource(call, self)
    }

    var connection: Int32 { call.connection }
    var queuedBytes: Int { longReads.server.queuedBytes(call) }
    var revision: Int64? { chunks?.cursor.revision }

    func runStep() -> Bool {
        guard let chunks else { return false }
        do throws(GRPCStatus) {
            if !isAnnounced, try !announce(chunks) { return true }
            if isWritable { try sendNext(chunks) }
            try chunks.readAhead(weightMax: longReads.chunkWeight)
        } catch { fail(error) }
        return false
    }

    /// Measures the response and sets the length in its gRPC frame header. Returns false while measuring is incomplete.
    private func announce(_ chunks: ChunkReader) throws(GRPCStatus) -> Bool {
        guard try chunks.measure() else { return false }
        let size = longReads.server.queuedBytes(call) - GRPCFraming.headerSize + chunks.cursor.bytesLeft
        guard size <= Int(Int32.max) else { throw EtcdError.responseTooLarge(size) }
        isAnnounced = true
        longReads.server.setRemainingLength(call, bytes: chunks.cursor.bytesLeft)
        return true
    }

    private func sendNext(_ chunks: ChunkReader) throws(GRPCStatus) {
        guard var chunk = chunks.takeChunk() else { return }
        isWritable = false
        let isLast = chunks.isFinished
        if isLast && chunks.cursor.bytesLeft != 0 {
            longReads.member.warn(
                "size of a large response differs from its announced size", [("difference", "\(chunks.cursor.bytesLeft)")])
            throw GRPCStatus(.internal, "the response was corrupted while it was being built")
        }
        try longReads.server.appendRemainder(call) { (output) throws(GRPCStatus) in
            // Usually the previous chunk has been sent completely, so the buffers can be swapped.
            if output.isEmpty { swap(&output, &chunk) } else { output += chunk }
            return isLast
        }
        if isLast { end() } else { chunks.reuse(&chunk) }
    }

    func canSendMore() {
        isWritable = true
        chunks?.resumeWhenRead()
    }

    func cancelled(_ call: ServerCall) { end() }

    func abort() { fail(EtcdError.readTooSlowly) }

    private func fail(_ status: GRPCStatus) {
        end()
        longReads.server.finish(call, status)
    }

    private func end() {
        guard chunks != nil else { return }
        // Releasing the reader unpins its revision, so that compaction can proceed.
        chunks = nil
        longReads.end(self)
    }
}
