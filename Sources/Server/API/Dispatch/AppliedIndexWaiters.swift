// Defers calls until this member has applied what other members have already acknowledged. This is needed for a linearizable read, for a
// permission that was just granted elsewhere, and for a token that another member has just issued.

import GRPC
import Linux
import Primitives
import Replica
import StateMachine
import Transport

final class AppliedIndexWaiters {
    private let member: Replica
    /// The total size of the requests that wait here. Deferred ranges, compares and lease lists are charged to it too.
    private(set) var waitingBytes = 0

    init(member: Replica) {
        self.member = member
    }

    private var state: StateMachine { member.state }

    /// The limit for the total size of waiting requests. Further requests are rejected, and clients retry them.
    static let waitingBytesMax = 64 << 20

    /// Returns false if the bytes do not fit.
    func reserve(_ bytes: Int) -> Bool {
        guard waitingBytes + bytes <= Self.waitingBytesMax else { return false }
        waitingBytes += bytes
        return true
    }

    func release(_ bytes: Int) {
        invariant(bytes <= waitingBytes, "\(bytes) bytes were released, but only \(waitingBytes) reserved")
        waitingBytes -= bytes
    }

    /// Calls `serve` with the message once this member has applied every write that any member acknowledged before this call.
    func afterReadIndex(_ message: RawSpan, _ reply: Reply, _ serve: @escaping (RawSpan) -> Void) {
        let bytes = message.byteCount
        guard reserve(bytes) else { return member.respond(reply, .failure(EtcdError.tooManyRequests)) }
        let copy = Bytes(message)
        member.reads.linearizable { [unowned self] failure in
            release(bytes)
            if let failure { return member.respond(reply, .failure(failure)) }
            serve(copy.rawSpan)
        }
    }

    /// Whether the error could be caused merely by this member not having applied a change yet.
    private static func mayBeStale(_ error: GRPCStatus) -> Bool {
        // These errors depend on this member's role and connections, not on its applied state, and must be returned without a quorum too.
        if error == EtcdError.notLeader || error == EtcdError.notEnoughStartedMembers { return false }
        // Failed preconditions include prefix quotas, a peer URL in use and a member that is not a learner.
        return error.code == .failedPrecondition || error == EtcdError.permissionDenied || error == EtcdError.futureRevision
            || error == EtcdError.memberNotFound
    }

    /// Fails the call. If the error may result from stale state, this member catches up and calls `again` instead.
    func failOrRetry(_ error: GRPCStatus, _ message: RawSpan, _ reply: Reply, _ isSettled: Bool, again: @escaping (RawSpan) -> Void) {
        guard !isSettled, !member.reads.areLocal, Self.mayBeStale(error) else { return member.respond(reply, .failure(error)) }
        afterReadIndex(message, reply, again)
    }

    /// A simple token ends with the index of the entry that created it. This member knows the token only after applying that entry.
    /// A JWT is valid before that, but a long call's login must record the password that the token was issued for.
    func isBehindToken(of caller: Caller, isLongCall: Bool) -> Bool {
        guard let token = caller.token, caller.login == nil, state.auth.isEnabled else { return false }
        if state.auth.tokens.mayBeUnapplied(token, appliedIndex: state.appliedIndex) { return true }
        return isLongCall && state.auth.identify(token: token, clock: state.clock)?.authRevision ?? 0 > state.auth.revision
    }
}

/// A stream whose caller has a token that this member does not know yet. Its messages are kept until the token can be checked.
final class TokenAwaitingStream: StreamHandler {
    private static let bufferedBytesMax = 1 << 20

    private let outlet: any StreamOutlet
    private var stream: (any StreamHandler)?
    private var buffered: [Bytes] = []
    private var bufferedBytes = 0
    private var hasEnded = false
    private var isOver = false

    init(_ member: Replica, _ caller: Caller, _ outlet: any StreamOutlet, _ open: @escaping MethodTable.StreamFactory) {
        self.outlet = outlet
        member.reads.linearizableAcrossElections { [weak self] _ in
            guard let self, !isOver else { return }
            // If the read failed, the token is checked against the local state.
            let stream = open(caller, outlet)
            self.stream = stream
            for message in buffered where !isOver { stream.message(message.rawSpan) }
            buffered = []
            if hasEnded, !isOver { stream.halfClosed() }
        }
    }

    func message(_ message: RawSpan) {
        if let stream { return stream.message(message) }
        guard !isOver else { return }
        bufferedBytes += message.byteCount
        guard bufferedBytes <= TokenAwaitingStream.bufferedBytesMax else {
            isOver = true
            buffered = []
            return outlet.finish(EtcdError.tooManyRequests)
        }
        buffered.append(Bytes(message))
    }

    func halfClosed() {
        hasEnded = true
        stream?.halfClosed()
    }

    func cancelled() {
        isOver = true
        buffered = []
        stream?.cancelled()
    }

    func writable() { stream?.writable() }
}
