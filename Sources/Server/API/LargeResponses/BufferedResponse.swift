// Buffers a large response for an internal caller that needs all of it at once. This takes memory for the whole response, but other calls
// are served between chunks.

import GRPC
import MVCC
import Primitives
import Replica

final class BufferedResponse: LongRead {
    // Unowned: it owns this read until the read ends.
    private unowned let longReads: LongReads
    private let reply: Reply
    /// Nil once the response is complete.
    private var chunks: ChunkReader?
    private var isMeasured = false
    private var bytes: Bytes

    var connection: Int32 { -1 }
    var queuedBytes: Int { bytes.count }
    var revision: Int64? { chunks?.cursor.revision }

    /// `beginning`: the part of the response that is already encoded.
    init(_ longReads: LongReads, _ reply: Reply, _ beginning: Bytes, _ rest: ResponseCursor) {
        self.longReads = longReads
        self.reply = reply
        bytes = beginning
        chunks = ChunkReader(longReads, rest, for: self)
    }

    func runStep() -> Bool {
        guard let chunks else { return false }
        do throws(GRPCStatus) {
            if !isMeasured {
                isMeasured = try chunks.measure()
                return true
            }
            guard let chunk = try chunks.next(weightMax: longReads.chunkWeight) else { return false }
            bytes += chunk
            guard chunks.isFinished else { return true }
            end(.success(bytes))
        } catch { end(.failure(error)) }
        return false
    }

    func abort() { end(.failure(EtcdError.readTooSlowly)) }

    private func end(_ result: Result<Bytes, GRPCStatus>) {
        chunks = nil
        longReads.end(self)
        longReads.member.respond(reply, result)
    }
}
