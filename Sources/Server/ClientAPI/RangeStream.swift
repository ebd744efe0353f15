// RangeStream sends a range as a stream of answers. Each is sent when the one before has left.

import Foundations
import GRPC
import MVCC
import State
import Wire

final class RangeStream: ServiceStream, LongRead {
    private let api: ClientAPI
    private let caller: Caller
    private let outlet: any StreamOutlet
    private var cursor: RangeCursor?
    /// A large answer that cannot be split into messages.
    private var single: AnswerInParts?
    /// The store's revision when the read began, which all parts of the answer show.
    private var shownRevision: Int64 = 0
    private var keysMax = 10
    private var hasStarted = false
    private var isOver = false
    /// Room is also told unasked, while the next piece has its turn already.
    private var waitsForRoom = false

    private static let queuedMax = 1 << 20

    init(_ api: ClientAPI, _ caller: Caller, _ outlet: any StreamOutlet) {
        self.api = api
        self.caller = caller
        self.outlet = outlet
    }

    var connection: Int32 { outlet.connection }
    var queuedBytes: Int { outlet.queuedBytes }
    var revision: Int64? { cursor?.revision }
    /// The weight of one message; see `RangeOptions.weight`.
    private var pieceWeight: Int { 4 * outlet.pieceBytes }

    func message(_ message: RawSpan) {
        guard !hasStarted else { return }
        hasStarted = true
        do {
            let request = try RangeRequestView(decoding: message)
            try RequestChecks.range(request)
            let options = RangeOptions(request)
            if options.order != .none, options.order == .descend || options.target != .key {
                throw GRPCStatus(.unimplemented, "RangeStream does not support custom sort orders")
            }
            if options.minModRevision != 0 || options.maxModRevision != 0 || options.minCreateRevision != 0
                || options.maxCreateRevision != 0
            {
                throw GRPCStatus(.unimplemented, "RangeStream does not support revision filters")
            }
            if request.serializable || api.member.readsAtOnce { return try begin(request, options) }
            // `range` explains this check.
            if api.state.auth.isEnabled, try api.identify(caller) == .anonymous { throw EtcdError.userEmpty }
            let copy = Bytes(message)
            api.member.linearizable { [weak self] failure in
                guard let self, !isOver else { return }
                if let failure { return end(failure) }
                do { try begin(try RangeRequestView(decoding: copy.rawSpan), options) } catch { self.failed(error) }
            }
        } catch { failed(error) }
    }

    private func begin(_ request: borrowing RangeRequestView, _ options: RangeOptions) throws {
        try api.state.authoriseRange(request, try api.identify(caller))
        if options.countOnly || options.target != .key { return try answerInOne(request) }
        try api.admitLargeRead(from: connection)
        shownRevision = api.state.kv.visibleRevision
        cursor = try api.state.kv.openRange(request.key, request.rangeEnd, options)
        api.longReads.begin(self)
    }

    /// Answers in one message: a count, or pairs whose order is known only after the last one was read.
    private func answerInOne(_ request: borrowing RangeRequestView) throws(GRPCStatus) {
        var body: Bytes = []
        if let rest = try api.state.answerRange(request, weightMax: min(pieceWeight, api.longReads.beginningWeight), into: &body) {
            try api.admitLargeRead(from: connection)
            single = AnswerInParts(api, outlet, body, rest) { [weak self] in self?.end($0) }
        } else if outlet.send({ output in output.appendWire(1, message: body.rawSpan) }) != nil {
            end(.ok)
        }
    }

    private func failed(_ error: any Error) {
        do { throw error } catch let error as GRPCStatus { end(error) } catch let error as KeyValueError { end(GRPCStatus(error)) } catch {
            end(EtcdError.undecodableRequest("\(error)"))
        }
    }

    func goOn() -> Bool {
        guard !isOver, var reading = cursor else { return false }
        var pairs: Bytes = []
        do throws(KeyValueError) {
            _ = try api.state.kv.read(&reading, keysMax: keysMax, weightMax: pieceWeight, into: &pairs)
        } catch {
            end(GRPCStatus(error))
            return false
        }
        cursor = reading
        var tail = RangeResponse()
        if reading.isFinished {
            tail.header = api.header()
            tail.header?.revision = shownRevision
            tail.more = reading.more
            tail.count = reading.count
        }
        let body = tail.encoded() + pairs
        guard let queued = outlet.send({ output in output.appendWire(1, message: body.rawSpan) }) else { return false }
        if reading.isFinished {
            end(.ok)
            return false
        }
        if pairs.count < api.member.settings.maxRequestBytes / 2 { keysMax = min(keysMax * 2, 1 << 20) }
        if pairs.count > api.member.settings.maxRequestBytes * 2 { keysMax = max(1, keysMax / 2) }
        if queued <= RangeStream.queuedMax { return true }
        waitsForRoom = true
        outlet.notifyWritable()
        return false
    }

    func giveUp() { end(EtcdError.readTooSlowly) }

    private func end(_ status: GRPCStatus) {
        guard !isOver else { return }
        cancelled()
        outlet.finish(status)
    }

    func halfClosed() {}

    func cancelled() {
        isOver = true
        // Compactions no longer have to keep this revision.
        cursor = nil
        single.take()?.cancel()
        api.longReads.end(self)
    }

    func writable() {
        single?.writable()
        guard waitsForRoom, !isOver else { return }
        waitsForRoom = false
        api.longReads.resume(self)
    }
}
