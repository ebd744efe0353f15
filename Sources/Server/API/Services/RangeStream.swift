// RangeStream sends a range as a stream of responses. Each is produced when the previous one has been sent.

import GRPC
import MVCC
import Primitives
import Protobuf
import Replica
import StateMachine
import Transport

final class RangeStream: StreamHandler, LongRead {
    private let member: Replica
    private let longReads: LongReads
    private let limiter: ClientLimiter
    private let caller: Caller
    private let outlet: any StreamOutlet
    private var chunks: ChunkReader?
    /// A large response that cannot be split into messages.
    private var single: ChunkedStreamMessage?
    /// The store's revision when the read began. It is reported in the response header.
    private var headerRevision: Int64 = 0
    private var keysMax = 10
    private var hasStarted = false
    private var isOver = false
    /// Guards against spurious `writable` calls while the next chunk is already scheduled.
    private var waitsForWritable = false

    private static let queuedMax = 256 << 10

    init(_ member: Replica, _ longReads: LongReads, _ limiter: ClientLimiter, _ caller: Caller, _ outlet: any StreamOutlet) {
        self.member = member
        self.longReads = longReads
        self.limiter = limiter
        self.caller = caller
        self.outlet = outlet
    }

    var connection: Int32 { outlet.connection }
    var queuedBytes: Int { outlet.queuedBytes }
    var revision: Int64? { chunks?.cursor.revision }
    /// The size limit of one message, in the units of `RangeOptions.weight`.
    private var chunkWeight: Int { min(outlet.chunkBytes, longReads.chunkWeight) }

    func message(_ message: RawSpan) {
        guard !hasStarted else { return }
        hasStarted = true
        do {
            let request = try RangeRequestView(decoding: message)
            try RequestChecks.range(request)
            var options = RangeOptions(request)
            options.omitLeases(if: member.state.kv.omitsLeasesFromKeysOnly)
            if options.order != .none, options.order == .descend || options.target != .key {
                throw GRPCStatus(.unimplemented, "RangeStream does not support custom sort orders")
            }
            if options.minModRevision != 0 || options.maxModRevision != 0 || options.minCreateRevision != 0
                || options.maxCreateRevision != 0
            {
                throw GRPCStatus(.unimplemented, "RangeStream does not support revision filters")
            }
            if request.serializable || member.reads.areLocal { return try begin(request, options) }
            // An unauthenticated caller must not be able to trigger a ReadIndex request.
            if member.state.auth.isEnabled, try member.state.identify(caller) == .anonymous { throw EtcdError.userEmpty }
            let copy = Bytes(message)
            member.reads.linearizable { [weak self, options] failure in
                guard let self, !isOver else { return }
                if let failure { return end(failure) }
                do { try begin(try RangeRequestView(decoding: copy.rawSpan), options) } catch { self.failed(error) }
            }
        } catch { failed(error) }
    }

    private func begin(_ request: borrowing RangeRequestView, _ options: RangeOptions) throws {
        try member.state.authoriseRange(request, try member.state.identify(caller))
        if options.countOnly || options.target != .key { return try sendSingleMessage(request) }
        try limiter.admitLargeRead(from: connection)
        headerRevision = member.state.kv.visibleRevision
        let rest = ResponseCursor(try member.state.kv.openRange(request.key, request.rangeEnd, options))
        // Prefetch only one chunk, because each message's size determines the key limit of the next.
        chunks = ChunkReader(longReads, rest, for: self, aheadMax: 1)
        longReads.begin(self)
    }

    /// Sends the whole result as one message. Used for count-only requests and for results that must be sorted.
    private func sendSingleMessage(_ request: borrowing RangeRequestView) throws(GRPCStatus) {
        var body: Bytes = []
        if let rest = try member.state.serveRange(request, weightMax: chunkWeight, into: &body) {
            try limiter.admitLargeRead(from: connection)
            single = ChunkedStreamMessage(longReads, outlet, body, rest) { [weak self] in self?.end($0) }
        } else if outlet.send({ output in output.appendWire(1, message: body.rawSpan) }) != nil {
            end(.ok)
        }
    }

    private func failed(_ error: any Error) {
        do { throw error } catch let error as GRPCStatus { end(error) } catch let error as KeyValueError { end(GRPCStatus(error)) } catch {
            end(EtcdError.undecodableRequest("\(error)"))
        }
    }

    func runStep() -> Bool {
        guard !isOver, let chunks else { return false }
        let pairs = chunks.takeChunk()
        if let bytes = pairs?.count {
            if bytes < member.settings.maxRequestBytes / 2 { keysMax = min(keysMax * 2, 1 << 20) }
            if bytes > member.settings.maxRequestBytes * 2 { keysMax = max(1, keysMax / 2) }
        }
        do throws(GRPCStatus) { try chunks.readAhead(weightMax: chunkWeight, keysMax: keysMax) } catch {
            end(error)
            return false
        }
        guard var pairs else { return false }
        // Only the last message has a header. Its chunk already ends with the encoded `more` and `count` fields.
        var head = RangeResponse()
        if chunks.isFinished {
            head.header = member.state.responseHeader
            head.header?.revision = headerRevision
        }
        let start = head.encoded()
        let queued = outlet.send { output in
            output.appendWireHeader(1, length: start.count + pairs.count)
            output += start
            output += pairs
        }
        guard let queued else { return false }
        chunks.reuse(&pairs)
        if chunks.isFinished {
            end(.ok)
            return false
        }
        if queued <= RangeStream.queuedMax { return true }
        waitsForWritable = true
        outlet.notifyWritable()
        return false
    }

    func abort() { end(EtcdError.readTooSlowly) }

    private func end(_ status: GRPCStatus) {
        guard !isOver else { return }
        cancelled()
        outlet.finish(status)
    }

    func halfClosed() {}

    func cancelled() {
        isOver = true
        // Releasing the reader unpins its revision, so that compaction can proceed.
        chunks = nil
        single.take()?.cancel()
        longReads.end(self)
    }

    func writable() {
        single?.writable()
        guard waitsForWritable, !isOver else { return }
        waitsForWritable = false
        longReads.resume(self)
    }
}
