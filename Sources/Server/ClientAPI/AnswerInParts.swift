// Sends the large answer of a range as one message of a stream, in field 1: measured first, and then read at the pace of the client.

import Foundations
import GRPC
import MVCC
import Wire

final class AnswerInParts: LongRead {
    /// With more than this on its way to the client, the next piece waits.
    private static let queuedMax = 64 << 10

    private unowned let api: ClientAPI
    private let outlet: any StreamOutlet
    /// Nil once it is sent.
    private var beginning: Bytes?
    private var rest: AnswerRest?
    private var waitsForRoom = false
    /// Called when everything was sent, or with the reason why it cannot be.
    private let done: (GRPCStatus) -> Void

    init(_ api: ClientAPI, _ outlet: any StreamOutlet, _ beginning: Bytes, _ rest: AnswerRest, _ done: @escaping (GRPCStatus) -> Void) {
        self.api = api
        self.outlet = outlet
        self.beginning = beginning
        self.rest = rest
        self.done = done
        api.longReads.begin(self)
    }

    var connection: Int32 { outlet.connection }
    var queuedBytes: Int { outlet.queuedBytes }
    var revision: Int64? { rest?.revision }

    func goOn() -> Bool {
        guard let rest else { return false }
        if outlet.queuedBytes > Self.queuedMax {
            waitsForRoom = true
            outlet.notifyWritable()
            return false
        }
        do throws(GRPCStatus) {
            if let beginning { try announce(beginning, rest) } else { try sendPiece(rest) }
            if rest.isFinished { done(.ok) }
        } catch { done(error) }
        return self.rest != nil
    }

    private func announce(_ beginning: Bytes, _ rest: AnswerRest) throws(GRPCStatus) {
        do throws(KeyValueError) { guard try rest.measure(api.state.kv) else { return } } catch { throw GRPCStatus(error) }
        var head: Bytes = []
        head.appendWireHeader(1, length: beginning.count + rest.bytesLeft)
        let size = head.count + beginning.count + rest.bytesLeft
        guard size <= Int(Int32.max) else { throw EtcdError.answerTooLarge(size) }
        self.beginning = nil
        outlet.begin(rest: rest.bytesLeft) { $0 += head + beginning }
    }

    private func sendPiece(_ rest: AnswerRest) throws(GRPCStatus) {
        var piece: Bytes = []
        let weight = min(outlet.pieceBytes, api.longReads.pieceWeight)
        do throws(KeyValueError) { _ = try rest.next(api.state.kv, weightMax: weight, into: &piece) } catch { throw GRPCStatus(error) }
        if !piece.isEmpty { outlet.sendRest(piece.rawSpan) }
    }

    func writable() {
        guard waitsForRoom else { return }
        waitsForRoom = false
        api.longReads.resume(self)
    }

    func giveUp() { done(EtcdError.readTooSlowly) }

    /// The owner calls this when the stream is over, for whatever reason.
    func cancel() {
        rest = nil
        api.longReads.end(self)
    }
}
