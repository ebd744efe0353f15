// The list of members, and changes to it. Each change is checked here, proposed, and checked again by every member when it is
// applied.

import GRPC
import Primitives
import Protobuf
import Raft
import RaftTransport
import Replica
import StateMachine
import Transport

package final class ClusterService {
    private let member: Replica
    private let waiters: AppliedIndexWaiters
    private let forwarder: LeaderForwarder

    init(member: Replica, waiters: AppliedIndexWaiters, forwarder: LeaderForwarder) {
        self.member = member
        self.waiters = waiters
        self.forwarder = forwarder
    }

    /// Sends this member's clients elsewhere, so that its removal cannot leave a write without a response. It passes a function that
    /// admits them again.
    package var withoutClients: (_ then: @escaping (_ readmit: @escaping () -> Void) -> Void) -> Void = { $0({}) }

    private var state: StateMachine { member.state }

    func register(in methods: MethodTable) {
        methods.add("/etcdserverpb.Cluster/MemberList") { [unowned self] caller, message, reply in
            listMembers(caller, message, reply, isSettled: member.reads.areLocal)
        }
        methods.add("/etcdserverpb.Cluster/MemberAdd", for: .administrator, MemberAddRequest.self) {
            [unowned self] (_, request, reply) throws(GRPCStatus) in
            guard let urls = PeerURLs.validated(request.peerURLs) else { throw EtcdError.memberBadURLs }
            let added = MemberRecord(
                id: .added(peerURLs: urls, unixTime: state.clock.unixTime), peerURLs: urls, isLearner: request.isLearner)
            try propose(.add(added), reply) { [unowned self] in
                var response = MemberAddResponse()
                response.header = state.responseHeaderWithoutRevision
                response.member = Protobuf.Member(id: added.id.rawValue, peerURLs: urls, isLearner: added.isLearner)
                response.members = memberList()
                return response.encoded()
            }
        }
        methods.add("/etcdserverpb.Cluster/MemberRemove", for: .administrator, MemberRemoveRequest.self) {
            [unowned self] (_, request, reply) throws(GRPCStatus) in
            let change = Membership.Change.remove(MemberID(request.id))
            try check(change)
            transferLeadershipAway(change.id) { [unowned self] in
                guard change.id == member.identity.member else { return remove(change, reply) }
                withoutClients { [unowned self] readmit in
                    let outcome = Reply.body { [unowned self] result in
                        if case .failure = result { readmit() }
                        member.respond(reply, result)
                    }
                    remove(change, outcome.bound(to: reply))
                }
            }
        }
        methods.add("/etcdserverpb.Cluster/MemberUpdate", for: .administrator, MemberUpdateRequest.self) {
            [unowned self] (_, request, reply) throws(GRPCStatus) in
            // Validate the URLs first: etcd members crash when they apply an update with unparsable URLs.
            guard let urls = PeerURLs.validated(request.peerURLs) else { throw EtcdError.memberBadURLs }
            try propose(.update(MemberID(request.id), peerURLs: urls), reply) { [unowned self] in
                var response = MemberUpdateResponse()
                response.header = state.responseHeaderWithoutRevision
                response.members = memberList()
                return response.encoded()
            }
        }
        methods.add("/etcdserverpb.Cluster/MemberPromote", MemberPromoteRequest.self) {
            [unowned self] (caller, request, reply) throws(GRPCStatus) in
            _ = try state.requireAdmin(caller)
            try state.membership.check(.promote(MemberID(request.id)))
            // The token is forwarded to the leader in an HTTP header. That is only safe if it was verified above, which requires auth to be
            // on.
            let token = state.auth.isEnabled ? caller.token.map { String(decoding: $0, as: UTF8.self) } : nil
            promote(MemberID(request.id), token: token) { [unowned self] result in
                member.respond(
                    reply,
                    result.map { _ in
                        var response = MemberPromoteResponse()
                        response.header = state.responseHeaderWithoutRevision
                        response.members = memberList()
                        return response.encoded()
                    })
            }
        }
    }

    private func remove(_ change: Membership.Change, _ reply: Reply) {
        do throws(GRPCStatus) {
            try propose(change, reply) { [unowned self] in
                var response = MemberRemoveResponse()
                response.header = state.responseHeaderWithoutRevision
                response.members = memberList().filter { $0.id != change.id.rawValue }
                return response.encoded()
            }
        } catch { member.respond(reply, .failure(error)) }
    }

    private func listMembers(_ caller: Caller, _ message: RawSpan, _ reply: Reply, isSettled: Bool) {
        member.respondingOnError(reply) { () throws(GRPCStatus) in
            try state.auth.checkUser(try state.identify(caller))
            guard try decodeRequest(MemberListRequest.self, message).linearizable, !isSettled else {
                return member.respond(reply, with: memberListResponse())
            }
            waiters.afterReadIndex(message, reply) { [unowned self] in listMembers(caller, $0, reply, isSettled: true) }
        }
    }

    private func memberListResponse() -> MemberListResponse {
        var response = MemberListResponse()
        response.header = state.responseHeaderWithoutRevision
        response.members = memberList()
        return response
    }

    func memberList() -> [Protobuf.Member] {
        state.membership.members.map { member in
            Protobuf.Member(
                id: member.id.rawValue, name: member.name, peerURLs: member.peerURLs, clientURLs: member.clientURLs,
                isLearner: member.isLearner)
        }
    }

    /// Only the leader knows a learner's progress, so other members forward the promotion to it. It authorizes the caller again, and
    /// needs `token` for that. For a caller with only a certificate, the leader just checks the learner, and this member proposes.
    package func promote(_ id: MemberID, token: String?, _ done: @escaping (Result<Bytes, GRPCStatus>) -> Void) {
        guard !member.raft.isLeader else {
            do throws(GRPCStatus) { try checkPromotion(id) } catch { return done(.failure(error)) }
            return proposePromotion(id, done)
        }
        let path = "/members/promote/\(id.rawValue)" + (state.auth.isEnabled && token == nil ? "?check-only=true" : "")
        let locally = { [unowned self] in promote(id, token: token, done) }
        forwarder.forward(path, body: [], token: token, ifElected: locally) { [unowned self] response in
            switch response {
            case .success(let response) where response.status == 200: done(.success(response.body))
            case .success(let response) where response.status == 202: proposePromotion(id, done)
            case .success(let response): done(.failure(Self.promotionFailure(response)))
            case .failure(let status): done(.failure(status))
            }
        }
    }

    /// Throws unless this member leads, and the learner has caught up.
    package func checkPromotion(_ id: MemberID) throws(GRPCStatus) {
        try state.membership.check(.promote(id))
        guard member.leadership.isInSync(id) else {
            member.families?.server.learnerPromoteFailures("LearnerNotReady").increment()
            throw EtcdError.learnerNotReady
        }
    }

    private func proposePromotion(_ id: MemberID, _ done: @escaping (Result<Bytes, GRPCStatus>) -> Void) {
        let promoted = member.families?.server.learnerPromoteSuccesses
        let reply = Reply.body { result in
            if case .success = result { promoted?.increment() }
            done(result)
        }
        do throws(GRPCStatus) { try propose(.promote(id), reply) { [] } } catch { done(.failure(error)) }
    }

    /// Converts the leader's HTTP response to the error that it stands for.
    private static func promotionFailure(_ response: PeerResponse) -> GRPCStatus {
        let texts: [(String, GRPCStatus)] = [
            ("ID not found", EtcdError.memberNotFound), ("in sync with leader", EtcdError.learnerNotReady),
            ("can only promote a learner member", EtcdError.memberNotLearner),
            ("re-configuration failed", EtcdError.notEnoughStartedMembers), ("unhealthy", EtcdError.unhealthy),
        ]
        return texts.first { response.text.contains($0.0) }?.1 ?? GRPCStatus(.unknown, response.text)
    }

    private func check(_ change: Membership.Change) throws(GRPCStatus) {
        try state.membership.check(change)
        if member.settings.strictReconfiguration {
            try state.membership.checkReconfiguration(change) { member.leadership.connectivity($0) }
        }
    }

    /// Transfers leadership away from a member that is about to be removed. Peers ignore a removed member, so otherwise proposals would be
    /// lost and writes would stall for an election timeout.
    private func transferLeadershipAway(_ id: MemberID, _ then: @escaping () -> Void) {
        guard member.raft.leader == id, let successor = member.leadership.successor(of: id) else { return then() }
        let isHandedOver = { [member] in member.raft.leader != id && member.leadership.isSettled }
        member.leadership.transfer(to: successor, timeout: member.settings.electionTimeout, until: isHandedOver) { _ in then() }
    }

    private func propose(
        _ change: Membership.Change, _ reply: Reply, _ done: @escaping () -> Bytes
    ) throws(GRPCStatus) {
        try check(change)
        let entry = change.entry(isLearner: state.membership[change.id]?.isLearner ?? false, learnersMax: state.membership.learnersMax)
        let removesSelf = change == .remove(member.identity.member)
        let applied = Reply.body { [unowned self] result in
            // This member may learn of its removal from its peers before it applies the entry. The request has then succeeded.
            let result = removesSelf && member.isRemovedFromCluster ? .success([]) : result
            member.respond(reply, result.map { _ in done() })
        }
        member.proposals.add(.confChange, applied.bound(to: reply)) {
            RaftPB.ConfChange(id: $0, type: .init(rawValue: entry.kind), nodeId: change.id.rawValue, context: entry.context).encoded()
        }
    }
}
