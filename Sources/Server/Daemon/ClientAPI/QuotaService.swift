// Quotas by prefix at the member that takes a call: before anything is proposed, with what is on its way counted as if it was there.

import GRPC
import MVCC
import Primitives
import Protobuf
import StateMachine
import Telemetry

extension ClientAPI {
    func addQuotas() {
        add(RPC.Quotas.list.path, for: .user, CoveyPB.QuotasRequest.self, freshness: .linearizable) {
            [unowned self] (identity, _, reply) throws(GRPCStatus) in
            // Whoever may not read a prefix does not learn of it.
            let seen = member.quotas.quotas.filter { quota in
                do throws(GRPCStatus) {
                    try state.auth.check(identity, .read, key: quota.prefix, rangeEnd: rangeEnd(ofPrefix: quota.prefix))
                } catch { return false }
                return true
            }
            answer(
                reply,
                CoveyPB.QuotasResponse(
                    quotas: seen.map { CoveyPB.Quota(prefix: $0.prefix, limit: Int64($0.limit), used: Int64($0.used)) },
                    ignored: state.auth.allowsEverything(identity, .read) ? member.quotas.ignored : []))
        }
    }

    /// Nil when the request makes nothing grow that has a quota.
    func promiseRoom(_ growth: PrefixQuotas.Growth, _ reply: Reply) throws(GRPCStatus) -> Reply? {
        if growth.isEmpty { return nil }
        if let full = member.quotas.refusal(growth) {
            // No code that clients take for a reason to try the same again.
            throw GRPCStatus(
                .failedPrecondition,
                "covey: quota exceeded: keys below \(AccessKeyText.text(full.prefix)) take \(full.used) of \(full.limit) bytes; "
                    + "delete some, or see: covey quota set")
        }
        member.quotas.promise(growth)
        return .told(PromisedRoom(member.quotas, growth, reply))
    }
}

/// What a request will take, until it has taken it or has failed.
private final class PromisedRoom: ToldCall {
    private let quotas: PrefixQuotas
    private let growth: PrefixQuotas.Growth

    init(_ quotas: PrefixQuotas, _ growth: PrefixQuotas.Growth, _ reply: Reply) {
        self.quotas = quotas
        self.growth = growth
        super.init(reply)
    }

    override func end(answerBytes: Int, _ failure: GRPCStatus?) { quotas.release(growth) }
}
