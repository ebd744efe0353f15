// The KV service. Serializable reads, and all reads on a single voter, are served immediately from the applied state. Other reads wait for
// a ReadIndex round. Writes are validated, in the order that determines which error a client gets, and then proposed.

import GRPC
import Linux
import MVCC
import Primitives
import Protobuf
import Replica
import StateMachine
import Telemetry
import Transport

package final class KVService {
    let member: Replica
    let waiters: AppliedIndexWaiters
    let longReads: LongReads
    let limiter: ClientLimiter
    private let server: HTTPServer
    private let quotas: QuotaService
    /// Samples how long ranges take.
    package var rangeTimes = DurationSampler()

    init(
        member: Replica, waiters: AppliedIndexWaiters, longReads: LongReads, limiter: ClientLimiter, server: HTTPServer,
        quotas: QuotaService
    ) {
        self.member = member
        self.waiters = waiters
        self.longReads = longReads
        self.limiter = limiter
        self.server = server
        self.quotas = quotas
    }

    private var state: StateMachine { member.state }

    func register(in methods: MethodTable) {
        methods.add("/etcdserverpb.KV/Range") { [unowned self] caller, message, reply in range(caller, message, reply) }
        methods.add("/etcdserverpb.KV/Put") { [unowned self] caller, message, reply in put(caller, message, reply) }
        methods.add("/etcdserverpb.KV/DeleteRange") { [unowned self] caller, message, reply in deleteRange(caller, message, reply) }
        methods.add("/etcdserverpb.KV/Txn") { [unowned self] caller, message, reply in txn(caller, message, reply) }
        methods.add("/etcdserverpb.KV/Compact", for: .compactor, CompactionRequest.self) {
            [unowned self] (identity, request, reply) throws(GRPCStatus) in
            member.proposals.add(request, identity: identity, request.physical ? afterCompaction(reply).bound(to: reply) : reply)
        }
        methods.add(stream: "/etcdserverpb.KV/RangeStream") { [unowned self] caller, outlet in
            RangeStream(member, longReads, limiter, caller, outlet)
        }
    }

    /// A physical compaction responds only after its deletions have been committed to the store.
    private func afterCompaction(_ reply: Reply) -> Reply {
        .body { [member] result in
            member.respondingOnError(reply) { () throws(GRPCStatus) in
                let response = try result.get()
                try member.maintenance.whenCompacted { [unowned member] in member.respond(reply, .success(response)) }
            }
        }
    }

    private func undecodable(_ error: WireError) -> GRPCStatus { EtcdError.undecodableRequest("\(error)") }

    private func range(_ caller: Caller, _ message: RawSpan, _ reply: Reply) {
        if member.reads.areLocal { return rangeNow(caller, message, reply) }
        member.respondingOnError(reply) { () throws(GRPCStatus) in
            let isSerializable: Bool
            do {
                let request = try RangeRequestView(decoding: message)
                try RequestChecks.range(request)
                isSerializable = request.serializable
            } catch let error as WireError { throw undecodable(error) } catch let error as GRPCStatus { throw error } catch {
                unreachable("\(error)")
            }
            if isSerializable { return rangeNow(caller, message, reply) }
            // An unauthenticated caller must not be able to trigger a ReadIndex request.
            if state.auth.isEnabled, try state.identify(caller) == .anonymous, !caller.isInternal { throw EtcdError.userEmpty }
            waiters.afterReadIndex(message, reply) { [unowned self] message in rangeNow(caller, message, reply) }
        }
    }

    /// A large range is postponed if this loop iteration has used up its budget for them. A put therefore waits for at most one, however
    /// many clients send them. Small ranges are cheaper to serve than to postpone.
    private func rangeNow(_ caller: Caller, _ message: RawSpan, _ reply: Reply) {
        guard longReads.isBudgetExhausted, let call = reply.call, state.keysVisited(byRange: message) >= 64,
            waiters.reserve(message.byteCount)
        else { return serveRangeNow(caller, message, reply) }
        let copy = Bytes(message)
        member.scheduler.resume(connection: call.connection) { [unowned self] in
            waiters.release(copy.count)
            serveRangeNow(caller, copy.rawSpan, reply)
            return false
        }
    }

    func serveRangeNow(_ caller: Caller, _ message: RawSpan, _ reply: Reply) {
        if case .intercepted(let intercepted) = reply { intercepted.notifyAll { $0.willRead() } }
        read(caller, reply, isLarge: hasRangeEnd(message)) { (output) throws(GRPCStatus) in
            try timedReadRange(caller, message, weightMax: longReads.beginningWeight, &output)
        }
    }

    /// Sends a read response. `make` encodes its beginning and returns a cursor for any remainder, which is subject to the large-read
    /// limit.
    @inline(__always)
    private func read(_ caller: Caller, _ reply: Reply, isLarge: Bool, _ make: (inout Bytes) throws(GRPCStatus) -> ResponseCursor?) {
        guard let call = reply.call else {
            return member.respondingOnError(reply) { () throws(GRPCStatus) in
                var output: Bytes = []
                guard let rest = try make(&output) else { return member.respond(reply, .success(output)) }
                try limiter.admitLargeRead(caller)
                reply.began(member.responder.accessLog, responseBytes: output.count, nil)
                longReads.send(reply, output, rest)
            }
        }
        var (rest, bytes): (ResponseCursor?, Int) = (nil, 0)
        var (failure, isWanted): (GRPCStatus?, Bool) = (nil, false)
        server.replyOrFail(call, isLarge: isLarge) { (output) throws(GRPCStatus) in
            let start = output.count
            isWanted = true
            do throws(GRPCStatus) {
                let made = try make(&output)
                if made != nil { try limiter.admitLargeRead(from: call.connection) }
                (rest, bytes) = (made, output.count - start)
            } catch {
                failure = error
                throw error
            }
            return rest == nil
        }
        if isLarge { longReads.countServed(bytes) }
        if let rest { longReads.begin(ChunkedResponse(longReads, call, rest)) }
        if case .call = reply { return }
        reply.began(member.responder.accessLog, responseBytes: bytes, isWanted ? failure : GRPCStatus(.cancelled, "context canceled"))
    }

    /// Whether an encoded RangeRequest has a `range_end`. A cheap heuristic: it returns false unless that field directly follows a short
    /// key.
    private func hasRangeEnd(_ message: RawSpan) -> Bool {
        guard message.byteCount > 2, message[byte: 0] == 0x0a, message[byte: 1] < 0x80 else { return false }
        let next = 2 + Int(message[byte: 1])
        return message.byteCount > next && message[byte: next] == 0x12
    }

    private func timedReadRange(
        _ caller: Caller, _ message: RawSpan, weightMax: Int, _ output: inout Bytes
    ) throws(GRPCStatus) -> ResponseCursor? {
        guard let start = rangeTimes.begin() else { return try readRange(caller, message, weightMax: weightMax, &output) }
        var ok = false
        defer {
            let (seconds, weight) = rangeTimes.end(start)
            member.families?.server.rangeDurationSeconds("\(ok)").observe(seconds, weight: weight)
        }
        let rest = try readRange(caller, message, weightMax: weightMax, &output)
        ok = true
        return rest
    }

    private func readRange(
        _ caller: Caller, _ message: RawSpan, weightMax: Int, _ output: inout Bytes
    ) throws(GRPCStatus) -> ResponseCursor? {
        do {
            let request = try RangeRequestView(decoding: message)
            try RequestChecks.range(request)
            if caller.isInternal {
                return try state.serveRange(request, weightMax: weightMax, into: &output)
            } else {
                return try state.range(request, try state.identify(caller), weightMax: weightMax, into: &output)
            }
        } catch let error as WireError { throw undecodable(error) } catch let error as GRPCStatus { throw error } catch {
            unreachable("\(error)")
        }
    }

    /// An unauthorized write has no effect: it neither reaches the log nor raises the NOSPACE alarm. `isSettled`: this member has applied
    /// everything that was acknowledged before the call arrived.
    private func put(_ caller: Caller, _ message: RawSpan, _ reply: Reply, isSettled: Bool = false) {
        do throws(GRPCStatus) {
            let put = try CheckedPut(message)
            let identity = try state.identify(caller)
            try state.auth.check(identity, .write, key: put.request.key, rangeEnd: message.extracting(first: 0))
            try member.space.check(QuotaCost.put(keyBytes: put.request.key.byteCount, valueBytes: put.request.value.byteCount))
            if !member.applier.quotas.isEmpty,
                let reservedReply = try quotas.reserve(member.applier.quotas.growth(ofPut: put.request, state.kv), reply)
            {
                return member.proposals.add(put.checked, identity: identity, reservedReply)
            }
            member.proposals.add(put.checked, identity: identity, reply)
        } catch {
            waiters.failOrRetry(error, message, reply, isSettled) { [unowned self] in put(caller, $0, reply, isSettled: true) }
        }
    }

    private func deleteRange(_ caller: Caller, _ message: RawSpan, _ reply: Reply, isSettled: Bool = false) {
        do throws(GRPCStatus) {
            let delete = try CheckedDelete(message)
            let identity = try state.identify(caller)
            try state.authoriseDeleteRange(delete.request, identity)
            member.proposals.add(delete.checked, identity: identity, reply)
        } catch {
            waiters.failOrRetry(error, message, reply, isSettled) { [unowned self] in deleteRange(caller, $0, reply, isSettled: true) }
        }
    }

    /// `compares`: the result of compares over many keys, which were evaluated incrementally beforehand.
    private func txn(
        _ caller: Caller, _ message: RawSpan, _ reply: Reply, isSettled: Bool = false, compares: IncrementalCompareEvaluator? = nil
    ) {
        do throws(GRPCStatus) {
            guard let read = try CheckedTxn(message, operationsMax: member.settings.maxTxnOperations) else {
                let plain = try decodeRequest(TxnRequest.self, message).encoded()
                return txn(caller, plain.rawSpan, reply, isSettled: isSettled)
            }
            let identity = try state.identify(caller)
            let facts = read.facts
            if facts.isReadOnly, !isSettled, !member.reads.areLocal, !facts.isSerializable {
                try state.authoriseTxn(message, identity, atApply: false)
                return waiters.afterReadIndex(message, reply) { [unowned self] in txn(caller, $0, reply, isSettled: true) }
            }
            // In the middle of an entry, a compare also visits deleted keys, which the estimate leaves out.
            if facts.comparesRanges, facts.isReadOnly || facts.readsHistory, compares == nil,
                member.applier.isInsideEntry || state.keysVisited(byTxn: message) >= member.settings.incrementalKeysMin
            {
                try state.authoriseTxn(message, identity, atApply: false)
                guard waiters.reserve(message.byteCount) else { throw EtcdError.tooManyRequests }
                let copy = Bytes(message), compares = IncrementalCompareEvaluator(copy)
                return member.scheduler.resume(connection: caller.call?.connection ?? -1) { [unowned self] in
                    guard compares.step(state.kv, budget: member.settings.keysPerStep) else { return true }
                    waiters.release(copy.count)
                    txn(caller, copy.rawSpan, reply, isSettled: isSettled, compares: compares)
                    return false
                }
            }
            if facts.isReadOnly {
                return self.read(caller, reply, isLarge: false) { (output) throws(GRPCStatus) in
                    try state.readOnlyTxn(message, identity, compares: compares, weightMax: longReads.beginningWeight, into: &output)
                }
            }
            try state.checkTxnProposal(message, identity, facts, compares: compares)
            try member.space.check(read.facts.cost)
            // Under a NOSPACE alarm, do not propose a txn that puts. etcd before 3.5.33, 3.6.14 and 3.7.1 would apply a nested put that all
            // other members reject.
            if facts.cost > 0, state.alarms.isOutOfSpace, !state.alarms.isCorrupt {
                if isSettled || member.reads.areLocal { throw EtcdError.noSpace }
                // Catch up and retry, because the alarm may have been disarmed through another member.
                return waiters.afterReadIndex(message, reply) { [unowned self] in txn(caller, $0, reply, isSettled: true) }
            }
            if !member.applier.quotas.isEmpty,
                let reservedReply = try quotas.reserve(member.applier.quotas.growth(ofTxn: message, state.kv), reply)
            {
                return member.proposals.add(read.checked, identity: identity, reservedReply)
            }
            member.proposals.add(read.checked, identity: identity, reply)
        } catch {
            waiters.failOrRetry(error, message, reply, isSettled) { [unowned self] in txn(caller, $0, reply, isSettled: true) }
        }
    }
}
