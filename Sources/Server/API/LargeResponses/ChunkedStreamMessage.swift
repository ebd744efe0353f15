// Sends a large range response as field 1 of a single stream message. The response is measured first, then read as fast as the client
// consumes it.

import GRPC
import MVCC
import Primitives
import Protobuf

final class ChunkedStreamMessage: LongRead {
    /// Sending pauses while more than this many bytes are queued for the client.
    private static let queuedMax = 64 << 10

    // Unowned: it owns this read until the read ends.
    private unowned let longReads: LongReads
    private let outlet: any StreamOutlet
    /// The already encoded start of the response; nil once it is sent.
    private var beginning: Bytes?
    private var chunks: ChunkReader?
    private var waitsForWritable = false
    /// Called with `.ok` when the message has been sent, or with the error that prevented it.
    private let done: (GRPCStatus) -> Void

    init(
        _ longReads: LongReads, _ outlet: any StreamOutlet, _ beginning: Bytes, _ rest: ResponseCursor,
        _ done: @escaping (GRPCStatus) -> Void
    ) {
        self.longReads = longReads
        self.outlet = outlet
        self.beginning = beginning
        self.done = done
        chunks = ChunkReader(longReads, rest, for: self)
        longReads.begin(self)
    }

    var connection: Int32 { outlet.connection }
    var queuedBytes: Int { outlet.queuedBytes }
    var revision: Int64? { chunks?.cursor.revision }

    func runStep() -> Bool {
        guard let chunks else { return false }
        if outlet.queuedBytes > Self.queuedMax {
            waitsForWritable = true
            outlet.notifyWritable()
            return false
        }
        do throws(GRPCStatus) {
            if let beginning {
                try announce(beginning, chunks)
            } else {
                guard let chunk = try chunks.next(weightMax: min(outlet.chunkBytes, longReads.chunkWeight)) else { return false }
                if !chunk.isEmpty { outlet.sendRemainder(chunk.rawSpan) }
            }
            if chunks.isFinished { done(.ok) }
        } catch { done(error) }
        return self.chunks != nil
    }

    private func announce(_ beginning: Bytes, _ chunks: ChunkReader) throws(GRPCStatus) {
        guard try chunks.measure() else { return }
        let rest = chunks.cursor
        var head: Bytes = []
        head.appendWireHeader(1, length: beginning.count + rest.bytesLeft)
        let size = head.count + beginning.count + rest.bytesLeft
        guard size <= Int(Int32.max) else { throw EtcdError.responseTooLarge(size) }
        self.beginning = nil
        outlet.begin(rest: rest.bytesLeft) { $0 += head + beginning }
    }

    func writable() {
        guard waitsForWritable else { return }
        waitsForWritable = false
        longReads.resume(self)
    }

    func abort() { done(EtcdError.readTooSlowly) }

    /// The owner calls this when the stream is over, for whatever reason.
    func cancel() {
        chunks = nil
        longReads.end(self)
    }
}
