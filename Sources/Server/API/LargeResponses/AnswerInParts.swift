// Sends a large range response as field 1 of a single stream message. The response is measured first, then read as fast as the client
// consumes it.

import GRPC
import MVCC
import Primitives
import Protobuf

final class AnswerInParts: LongRead {
    /// Sending pauses while more than this many bytes are queued for the client.
    private static let queuedMax = 64 << 10

    private unowned let longReads: LongReads
    private let outlet: any StreamOutlet
    /// The already encoded start of the response; nil once it is sent.
    private var beginning: Bytes?
    private var pieces: AnswerPieces?
    private var waitsForRoom = false
    /// Called when everything was sent, or with the reason why it cannot be.
    private let done: (GRPCStatus) -> Void

    init(_ longReads: LongReads, _ outlet: any StreamOutlet, _ beginning: Bytes, _ rest: AnswerRest, _ done: @escaping (GRPCStatus) -> Void)
    {
        self.longReads = longReads
        self.outlet = outlet
        self.beginning = beginning
        self.done = done
        pieces = AnswerPieces(longReads, rest, for: self)
        longReads.begin(self)
    }

    var connection: Int32 { outlet.connection }
    var queuedBytes: Int { outlet.queuedBytes }
    var revision: Int64? { pieces?.rest.revision }

    func goOn() -> Bool {
        guard let pieces else { return false }
        if outlet.queuedBytes > Self.queuedMax {
            waitsForRoom = true
            outlet.notifyWritable()
            return false
        }
        do throws(GRPCStatus) {
            if let beginning {
                try announce(beginning, pieces)
            } else {
                guard let piece = try pieces.next(weightMax: min(outlet.pieceBytes, longReads.pieceWeight)) else { return false }
                if !piece.isEmpty { outlet.sendRest(piece.rawSpan) }
            }
            if pieces.isFinished { done(.ok) }
        } catch { done(error) }
        return self.pieces != nil
    }

    private func announce(_ beginning: Bytes, _ pieces: AnswerPieces) throws(GRPCStatus) {
        guard try pieces.measure() else { return }
        let rest = pieces.rest
        var head: Bytes = []
        head.appendWireHeader(1, length: beginning.count + rest.bytesLeft)
        let size = head.count + beginning.count + rest.bytesLeft
        guard size <= Int(Int32.max) else { throw EtcdError.answerTooLarge(size) }
        self.beginning = nil
        outlet.begin(rest: rest.bytesLeft) { $0 += head + beginning }
    }

    func writable() {
        guard waitsForRoom else { return }
        waitsForRoom = false
        longReads.resume(self)
    }

    func giveUp() { done(EtcdError.readTooSlowly) }

    /// The owner calls this when the stream is over, for whatever reason.
    func cancel() {
        pieces = nil
        longReads.end(self)
    }
}
