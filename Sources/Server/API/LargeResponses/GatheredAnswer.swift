// Buffers a large response for an internal caller that needs all of it at once. This takes memory for the whole response, but other calls
// are served between chunks.

import GRPC
import MVCC
import Primitives
import Replica

final class GatheredAnswer: LongRead {
    private unowned let longReads: LongReads
    private let reply: Reply
    /// Nil once the response is complete.
    private var pieces: AnswerPieces?
    private var isMeasured = false
    private var bytes: Bytes

    var connection: Int32 { -1 }
    var queuedBytes: Int { bytes.count }
    var revision: Int64? { pieces?.rest.revision }

    /// `beginning`: the part of the response that is already encoded.
    init(_ longReads: LongReads, _ reply: Reply, _ beginning: Bytes, _ rest: AnswerRest) {
        self.longReads = longReads
        self.reply = reply
        bytes = beginning
        pieces = AnswerPieces(longReads, rest, for: self)
    }

    func goOn() -> Bool {
        guard let pieces else { return false }
        do throws(GRPCStatus) {
            if !isMeasured {
                isMeasured = try pieces.measure()
                return true
            }
            guard let piece = try pieces.next(weightMax: longReads.pieceWeight) else { return false }
            bytes += piece
            guard pieces.isFinished else { return true }
            end(.success(bytes))
        } catch { end(.failure(error)) }
        return false
    }

    func giveUp() { end(.failure(EtcdError.readTooSlowly)) }

    private func end(_ result: Result<Bytes, GRPCStatus>) {
        pieces = nil
        longReads.end(self)
        longReads.member.respond(reply, result)
    }
}
