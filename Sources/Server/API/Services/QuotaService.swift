// Per-prefix quotas. The member that receives a write enforces them before proposing it, and counts in-flight writes as already applied.

import Advice
import GRPC
import MVCC
import Primitives
import Protobuf
import Replica
import StateMachine
import Telemetry

final class QuotaService {
    private let member: Replica

    init(member: Replica) {
        self.member = member
    }

    private var state: StateMachine { member.state }

    func register(in methods: MethodTable) {
        methods.add(RPC.Quotas.list.path, for: .user, CoveyPB.QuotasRequest.self, freshness: .linearizable) {
            [unowned self] (identity, _, reply) throws(GRPCStatus) in
            // A user only sees the quotas of prefixes that they may read.
            let seen = member.applier.quotas.quotas.filter { quota in
                do throws(GRPCStatus) {
                    try state.auth.check(identity, .read, key: quota.prefix, rangeEnd: rangeEnd(ofPrefix: quota.prefix))
                } catch { return false }
                return true
            }
            member.respond(
                reply,
                with: CoveyPB.QuotasResponse(
                    quotas: seen.map { CoveyPB.Quota(prefix: $0.prefix, limit: Int64($0.limit), used: Int64($0.used)) },
                    ignored: state.auth.allowsEverything(identity, .read) ? member.applier.quotas.ignored : []))
        }
    }

    /// Reserves quota for a write, and returns a reply that releases the reservation. Returns nil if the write grows no prefix with a
    /// quota.
    func reserve(_ growth: PrefixQuotas.UsageIncrease, _ reply: Reply) throws(GRPCStatus) -> Reply? {
        if growth.isEmpty { return nil }
        if let full = member.applier.quotas.exceededQuota(growth) {
            // Uses a status code that clients do not retry.
            throw GRPCStatus(
                .failedPrecondition,
                "covey: quota exceeded: keys below \(AccessLogKeyEscaping.text(full.prefix)) take \(full.used) of \(full.limit) bytes; "
                    + "delete some, or raise the limit: \(Remedy.client(.setQuota))")
        }
        member.applier.quotas.reserve(growth)
        return .intercepted(QuotaReservation(member.applier.quotas, growth, reply))
    }
}

/// Holds a write's quota reservation until the write is applied or fails.
private final class QuotaReservation: CallInterceptor {
    let reply: Reply
    private let quotas: PrefixQuotas
    private let growth: PrefixQuotas.UsageIncrease

    init(_ quotas: PrefixQuotas, _ growth: PrefixQuotas.UsageIncrease, _ reply: Reply) {
        self.quotas = quotas
        self.growth = growth
        self.reply = reply
    }

    func end(responseBytes: Int, _ failure: GRPCStatus?) { quotas.release(growth) }
}
