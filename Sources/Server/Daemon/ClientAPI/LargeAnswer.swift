// Sends a large answer, of any size, at the speed at which its client takes it. Less than a megabyte of it is in memory at a time.

import GRPC
import MVCC
import Primitives
import StateMachine
import Transport

final class LargeAnswer: LongRead, AnswerSource {
    private unowned let api: ClientAPI
    private let call: Call
    /// Nil at the end.
    private var pieces: AnswerPieces?
    private var isAnnounced = false
    /// The client has taken most of what was sent.
    private var hasRoom = false

    init(_ api: ClientAPI, _ call: Call, _ rest: AnswerRest) {
        self.api = api
        self.call = call
        pieces = AnswerPieces(api, rest, for: self)
        api.server.follow(call, self)
    }

    var connection: Int32 { call.connection }
    var queuedBytes: Int { api.server.queuedBytes(call) }
    var revision: Int64? { pieces?.rest.revision }

    func goOn() -> Bool {
        guard let pieces else { return false }
        do throws(GRPCStatus) {
            if !isAnnounced, try !announce(pieces) { return true }
            if hasRoom { try sendNext(pieces) }
            try pieces.readAhead(weightMax: api.longReads.pieceWeight)
        } catch { fail(error) }
        return false
    }

    /// False while the size is not known yet.
    private func announce(_ pieces: AnswerPieces) throws(GRPCStatus) -> Bool {
        guard try pieces.measure() else { return false }
        let size = api.server.queuedBytes(call) - GRPCFraming.headerSize + pieces.rest.bytesLeft
        guard size <= Int(Int32.max) else { throw EtcdError.answerTooLarge(size) }
        isAnnounced = true
        api.server.announceRest(call, bytes: pieces.rest.bytesLeft)
        return true
    }

    private func sendNext(_ pieces: AnswerPieces) throws(GRPCStatus) {
        guard var piece = pieces.take() else { return }
        hasRoom = false
        let isLast = pieces.isFinished
        if isLast && pieces.rest.bytesLeft != 0 {
            api.member.warn("a large answer has another length than was announced", [("difference", "\(pieces.rest.bytesLeft)")])
            throw GRPCStatus(.internal, "the answer was damaged while it was made")
        }
        try api.server.appendRest(call) { (output) throws(GRPCStatus) in
            // Most times there is nothing left of the piece before.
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
        api.server.finish(call, status)
    }

    private func end() {
        guard pieces != nil else { return }
        // Compactions no longer have to keep this revision.
        pieces = nil
        api.longReads.end(self)
    }
}
