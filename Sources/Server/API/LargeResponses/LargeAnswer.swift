// Streams a large unary response as fast as the client consumes it. Less than a megabyte of it is in memory at a time.

import GRPC
import MVCC
import Primitives
import Replica
import StateMachine
import Transport

final class LargeAnswer: LongRead, AnswerSource {
    private unowned let longReads: LongReads
    private let call: Call
    /// Nil once the response is complete.
    private var pieces: AnswerPieces?
    private var isAnnounced = false
    /// The client has consumed most of what was sent.
    private var hasRoom = false

    init(_ longReads: LongReads, _ call: Call, _ rest: AnswerRest) {
        self.longReads = longReads
        self.call = call
        pieces = AnswerPieces(longReads, rest, for: self)
        longReads.server.follow(call, self)
    }

    var connection: Int32 { call.connection }
    var queuedBytes: Int { longReads.server.queuedBytes(call) }
    var revision: Int64? { pieces?.rest.revision }

    func goOn() -> Bool {
        guard let pieces else { return false }
        do throws(GRPCStatus) {
            if !isAnnounced, try !announce(pieces) { return true }
            if hasRoom { try sendNext(pieces) }
            try pieces.readAhead(weightMax: longReads.pieceWeight)
        } catch { fail(error) }
        return false
    }

    /// False while the size is not known yet.
    private func announce(_ pieces: AnswerPieces) throws(GRPCStatus) -> Bool {
        guard try pieces.measure() else { return false }
        let size = longReads.server.queuedBytes(call) - GRPCFraming.headerSize + pieces.rest.bytesLeft
        guard size <= Int(Int32.max) else { throw EtcdError.answerTooLarge(size) }
        isAnnounced = true
        longReads.server.announceRest(call, bytes: pieces.rest.bytesLeft)
        return true
    }

    private func sendNext(_ pieces: AnswerPieces) throws(GRPCStatus) {
        guard var piece = pieces.take() else { return }
        hasRoom = false
        let isLast = pieces.isFinished
        if isLast && pieces.rest.bytesLeft != 0 {
            longReads.member.warn("size of a large response differs from its announced size", [("difference", "\(pieces.rest.bytesLeft)")])
            throw GRPCStatus(.internal, "the response was corrupted while it was being built")
        }
        try longReads.server.appendRest(call) { (output) throws(GRPCStatus) in
            // Usually the previous chunk has been sent completely, so the buffers can be swapped.
            if output.isEmpty { swap(&output, &piece) } else { output += piece }
            return isLast
        }
        if isLast { end() } else { pieces.reuse(&piece) }
    }

    func roomAvailable() {
        hasRoom = true
        pieces?.resumeWhenRead()
    }

    func cancelled(_ call: Call) { end() }

    func giveUp() { fail(EtcdError.readTooSlowly) }

    private func fail(_ status: GRPCStatus) {
        end()
        longReads.server.finish(call, status)
    }

    private func end() {
        guard pieces != nil else { return }
        // Compactions no longer have to keep this revision.
        pieces = nil
        longReads.end(self)
    }
}
