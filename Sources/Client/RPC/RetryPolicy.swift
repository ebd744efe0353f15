// Decides which failed calls are retried. A write is retried only if the server has certainly not started to process it; otherwise it could
// be applied twice. The rules by failure:
//
// - UNAVAILABLE, not processed (stream refused, no more streams): retry reads and writes.
// - UNAVAILABLE from a server or a lost connection (also recognised by its text, see `isUnavailable`): retry reads only.
// - Token unknown, expired or from an old auth revision: authenticate again, then retry reads and writes.
// - Auth revision changed while the client is identified by its certificate: retry reads and writes.
// - Rejected by a learner, if there are other endpoints: retry reads and writes.
// - Anything else: no retry.

import GRPC
import Protobuf

package enum RetryPolicy {
    /// The maximum number of attempts per call. The deadline usually ends a call first.
    package static let attemptsMax = 100
    /// The maximum number of re-authentications per call, in case the server rejects every token.
    package static let authenticationsMax = 2

    package enum Decision: Equatable {
        case fail
        /// Retry the call, on another endpoint if possible.
        case retry
        case authenticate
    }

    /// Decides whether to retry a failed attempt. `endpoints`: the number of endpoints that could serve the call.
    package static func decide(_ result: CallResult, isSafe: Bool, hasCredentials: Bool, endpoints: Int) -> Decision {
        if result.isLocal { return .fail }
        if hasCredentials && needsNewToken(result.status) { return .authenticate }
        // The write was not applied, and a client that authenticates by certificate has no token to renew, so just retry.
        if !hasCredentials && result.status.message == EtcdError.authOldRevision.message { return .retry }
        if isLearnerRejection(result.status, endpoints: endpoints) { return .retry }
        guard isUnavailable(result.status) else { return .fail }
        return isSafe || result.notProcessed ? .retry : .fail
    }

    /// Whether the failure is transient, so that a retry may succeed. The lock and election services report every failure as UNKNOWN, so
    /// their errors are recognised by the message text.
    static func isUnavailable(_ status: GRPCStatus) -> Bool {
        status.code == .unavailable || status.code == .unknown && unavailableTexts.contains(status.message)
    }

    /// Whether a learner rejected the call and another endpoint can be tried. Learners reject most calls without executing them.
    static func isLearnerRejection(_ status: GRPCStatus, endpoints: Int) -> Bool {
        endpoints > 1 && status.message == EtcdError.notSupportedForLearner.message
    }

    private static let unavailableTexts = Set(EtcdError.all.filter { $0.code == .unavailable }.map(\.message))

    static func needsNewToken(_ status: GRPCStatus) -> Bool {
        status.message == EtcdError.invalidAuthToken.message || status.message == EtcdError.authOldRevision.message
            || status.message == EtcdError.userEmpty.message
    }

    /// The backoff before an attempt: none until every endpoint was tried, then 25 ms doubling up to one second, with 10 % jitter.
    package static func backoff(beforeAttempt attempt: Int, endpoints: Int) -> Duration {
        let rounds = attempt - 1 - max(endpoints, 1)
        guard rounds >= 0 else { return .zero }
        let milliseconds = min(25.0 * Double(1 << min(rounds, 6)), 1000)
        return .milliseconds(milliseconds * Double.random(in: 0.9...1.1))
    }

    /// Methods that are read-only or idempotent.
    private static let idempotentMethods: Set<String> = [
        RPC.KV.range.path, RPC.KV.rangeStream.path, RPC.Changes.read.path, RPC.Changes.readState.path, RPC.Quotas.list.path,
        RPC.Lease.leaseRevoke.path, RPC.Lease.leaseKeepAlive.path, RPC.Lease.leaseTimeToLive.path,
        RPC.Lease.leaseLeases.path, RPC.Cluster.memberList.path,
        RPC.Maintenance.status.path, RPC.Maintenance.hash.path, RPC.Maintenance.hashKV.path,
        RPC.Maintenance.snapshot.path,
        RPC.Auth.authStatus.path, RPC.Auth.authenticate.path, RPC.Auth.userGet.path, RPC.Auth.userList.path,
        RPC.Auth.roleGet.path, RPC.Auth.roleList.path,
        RPC.Election.leader.path, RPC.Health.check.path,
    ]

    package static func isSafe(_ method: MethodDescriptor, _ request: some WireMessage) -> Bool {
        if let txn = request as? TxnRequest { return onlyReads(txn) }
        if let alarm = request as? AlarmRequest { return alarm.action == .get }
        return idempotentMethods.contains(method.path)
    }

    /// Lock and Campaign block until other clients release them, so the default timeout does not apply.
    static func hasNoDefaultTimeout(_ method: MethodDescriptor) -> Bool {
        method.path == RPC.Lock.lock.path || method.path == RPC.Election.campaign.path
    }

    private static func onlyReads(_ txn: TxnRequest) -> Bool {
        (txn.success + txn.failure).allSatisfy { operation in
            switch operation.request {
            case .requestRange: true
            case .requestTxn(let inner): onlyReads(inner)
            case .requestPut, .requestDeleteRange, nil: false
            }
        }
    }
}
