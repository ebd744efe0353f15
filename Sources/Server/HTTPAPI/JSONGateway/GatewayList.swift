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

final class GatewayList: LongRead, CallObserver {
    /// Sends a part of the text. False when the client has gone.
    typealias Send = (_ text: Bytes, _ isLast: Bool) -> Bool

    /// Chunks are smaller than for gRPC, because JSON costs several times as much as copying.
    static let pieceBytes = 32 << 10
    private static let queuedMax = 512 << 10
    private static let lookInterval: UInt64 = 5_000_000

    private unowned let api: ClientAPI
    private let call: Call
    private let count: GatewayCount
    private let deadline: UInt64
    private let send: Send
    private var json: PiecewiseJSON
    /// Nil once the response is complete.
    private var pieces: AnswerPieces?
    private var isMeasured: Bool
    /// What was read last, and how much of it is converted.
    private var piece: Bytes = []
    private var converted = 0

    init(
        _ api: ClientAPI, _ call: Call, _ descriptor: MessageDescriptor, _ rest: AnswerRest, _ count: GatewayCount, until deadline: UInt64,
        _ send: @escaping Send
    ) {
        self.api = api
        self.call = call
        self.count = count
        self.deadline = deadline
        self.send = send
        json = PiecewiseJSON(descriptor)
        isMeasured = !rest.hasInnerLengths
        pieces = AnswerPieces(api.longReads, rest, for: self)
    }

    var connection: Int32 { call.connection }
    var queuedBytes: Int { api.server.queuedBytes(call) }
    var revision: Int64? { pieces?.rest.revision }

    func start(_ beginning: Bytes) {
        piece = beginning
        api.server.observe(call, self)
        api.longReads.begin(self)
    }

    func goOn() -> Bool {
        guard let pieces else { return false }
        if Linux.Clock.monotonic() > deadline { return fail(.deadlineExceeded) }
        if queuedBytes > GatewayList.queuedMax {
            api.member.loop.schedule(after: GatewayList.lookInterval) { [weak self] in
                if let self, self.pieces != nil { api.longReads.resume(self) }
            }
            return false
        }
        do throws(GRPCStatus) {
            if !isMeasured {
                isMeasured = try pieces.measure()
                return true
            }
            if converted == piece.count {
                guard let next = try pieces.next(weightMax: GatewayList.pieceBytes) else { return false }
                (piece, converted) = (next, 0)
            }
        } catch { return fail(error.code) }
        let (piece, part) = (piece, converted..<min(piece.count, converted + GatewayList.pieceBytes))
        converted = part.upperBound
        count.sent(part.count)
        let isLast = converted == piece.count && pieces.isFinished
        let text = json.text(piece.rawSpan.extracting(part), isLast: isLast)
        if isLast { end(.ok) }
        if !text.isEmpty, !send(text, isLast) { end(.cancelled) }
        return self.pieces != nil
    }

    /// The status has already been sent, so only an aborted response can show that something is missing.
    private func fail(_ code: GRPCCode) -> Bool {
        end(code)
        api.server.abort(call)
        return false
    }

    func giveUp() { _ = fail(.unavailable) }
    func cancelled(_ call: Call) { end(.cancelled) }

    private func end(_ code: GRPCCode) {
        guard pieces != nil else { return }
        // Compactions no longer have to keep this revision.
        pieces = nil
        count.ended(code)
        api.longReads.end(self)
    }
}

extension PiecewiseJSON {
    mutating func text(_ piece: RawSpan, isLast: Bool) -> Bytes {
        do throws(WireError) { return try convert(piece, isLast: isLast) } catch { unreachable("a service's answer can be read: \(error)") }
    }
}
