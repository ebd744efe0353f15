// Serves the peer port's HTTP endpoints: the member list, versions, hashes, and the requests that other members forward to the leader.

import API
import Compatibility
import GRPC
import JSON
import Linux
import Primitives
import Protobuf
import RaftTransport
import Replica
import StateMachine

package final class PeerEndpoints {
    private let member: Replica
    private let cluster: ClusterService
    private let maintenance: MaintenanceService
    private let leases: LeaseService

    package init(member: Replica, cluster: ClusterService, maintenance: MaintenanceService, leases: LeaseService) {
        self.member = member
        self.cluster = cluster
        self.maintenance = maintenance
        self.leases = leases
    }

    private var state: StateMachine { member.state }

    package func serve(_ page: PeerEndpoint, _ response: @escaping (PeerEndpointResponse) -> Void) {
        switch page {
        case .members: response(members())
        case .version: response(.json(maintenance.versions))
        case .downgradeEnabled:
            member.reads.linearizable { [unowned self] failure in
                if let failure { return response(.error(500, failure.message)) }
                let text = state.membership.downgrade.isEnabled ? "true" : "false"
                response(PeerEndpointResponse(contentType: "text/plain", body: Bytes(text.utf8)))
            }
        case .promote(let id, let token): promote(id, token: token, response)
        case .checkPromotion(let id):
            guard member.raft.isLeader else { return response(Self.notLeader) }
            do throws(GRPCStatus) { try cluster.checkPromotion(id) } catch { return response(Self.promotionResponse(error)) }
            response(PeerEndpointResponse(202, contentType: "text/plain", body: []))
        case .hashKV(let body): hashKV(body, response)
        case .leaseKeepAlive(let body): keepAlive(body, response)
        case .leaseTimeToLive(let body): timeToLive(body, response)
        // `Replica` serves these endpoints itself.
        case .ackWatermark, .revisions, .store: response(.error(404, "404 page not found"))
        }
    }

    private func members() -> PeerEndpointResponse {
        PeerEndpointResponse(contentType: "application/json", body: state.membership.membersJSON + [0x0a])
    }

    private func promote(_ id: MemberID, token: String?, isSettled: Bool = false, _ response: @escaping (PeerEndpointResponse) -> Void) {
        // The token may be newer than this member's state.
        if state.auth.isEnabled, token != nil, !isSettled {
            return member.reads.linearizable { [unowned self] failure in
                if let failure { response(.error(408, failure.message)) } else { promote(id, token: token, isSettled: true, response) }
            }
        }
        var caller = Caller()
        caller.token = token.map { Bytes($0.utf8) }
        do throws(GRPCStatus) { _ = try state.requireAdmin(caller) } catch { return response(Self.promotionResponse(error)) }
        cluster.promote(id, token: state.auth.isEnabled ? token : nil) { [unowned self] result in
            switch result {
            case .success: response(members())
            case .failure(let status): response(Self.promotionResponse(status))
            }
        }
    }

    private static func promotionResponse(_ status: GRPCStatus) -> PeerEndpointResponse {
        switch status {
        case EtcdError.memberNotFound: .error(404, "membership: ID not found")
        case EtcdError.memberNotLearner: .error(412, "membership: can only promote a learner member")
        case EtcdError.learnerNotReady: .error(412, status.message)
        case EtcdError.timeout, EtcdError.timeoutDueToLeaderFail, EtcdError.timeoutDueToConnectionLost: .error(408, status.message)
        case EtcdError.notLeader, EtcdError.noLeader, EtcdError.unhealthy: .error(503, status.message)
        default: .error(500, status.message)
        }
    }

    private func hashKV(_ body: Bytes, _ response: @escaping (PeerEndpointResponse) -> Void) {
        guard let object = try? JSONValue(parsing: body), let revision = object["revision"] == nil ? 0 : object["revision"]?.int64
        else { return response(.error(400, "error unmarshalling request")) }
        let began = Linux.Clock.monotonic()
        maintenance.hash(revision) { [unowned self] result in
            member.families?.mvcc.hashRevDurationSeconds.observe(nanoseconds: Linux.Clock.monotonic() - began)
            switch result {
            case .failure(let status):
                let text = status.message.hasPrefix("etcdserver: ") ? String(status.message.dropFirst(12)) : status.message
                response(.error(400, text))
            case .success(let hash):
                var text = "{\"header\":{\"revision\":\(state.kv.currentRevision)}"
                if hash.hash != 0 { text += ",\"hash\":\(hash.hash)" }
                if hash.compactRevision != 0 { text += ",\"compact_revision\":\(hash.compactRevision)" }
                if hash.revision != 0 { text += ",\"hash_revision\":\(hash.revision)" }
                response(.json(text + "}"))
            }
        }
    }

    // MARK: Leases

    /// The response of a member that is not the leader. The forwarding member retries after it, as it does after status 408.
    private static let notLeader = PeerEndpointResponse.error(400, "not a primary lessor")

    /// Runs `body` after a linearizable read on the leader.
    private func asLeader(_ response: @escaping (PeerEndpointResponse) -> Void, _ body: @escaping () -> Void) {
        guard member.raft.isLeader else { return response(Self.notLeader) }
        member.reads.linearizable { failure in
            if let failure { response(.error(408, failure.message)) } else { body() }
        }
    }

    private func keepAlive(_ body: Bytes, _ reply: @escaping (PeerEndpointResponse) -> Void) {
        guard let request = try? LeaseKeepAliveRequest(decoding: body) else {
            return reply(.error(400, "error unmarshalling request"))
        }
        member.leases.extend(LeaseID(request.id))
        asLeader(reply) { [unowned self] in
            switch member.leases.renew(LeaseID(request.id)) {
            case .renewed(let ttl, _):
                let response = LeaseKeepAliveResponse(id: request.id, ttl: ttl)
                reply(PeerEndpointResponse(contentType: "application/protobuf", body: response.encoded()))
            case .unknown: reply(.error(404, "lease not found"))
            case .notLeader: reply(Self.notLeader)
            case .expiring: reply(.error(408, "the lease is being revoked"))
            }
        }
    }

    private func timeToLive(_ body: Bytes, _ response: @escaping (PeerEndpointResponse) -> Void) {
        guard let request = try? LeasePB.LeaseInternalRequest(decoding: body), let inner = request.leaseTimeToLiveRequest else {
            return response(.error(400, "error unmarshalling request"))
        }
        asLeader(response) { [unowned self] in
            guard inner.keys else { return sendTimeToLive(inner, response) }
            do throws(GRPCStatus) { try member.applier.betweenEntries { [unowned self] in sendTimeToLive(inner, response) } } catch {
                response(.error(503, error.message))
            }
        }
    }

    private func sendTimeToLive(_ request: LeaseTimeToLiveRequest, _ reply: @escaping (PeerEndpointResponse) -> Void) {
        guard let found = leases.timeToLive(LeaseID(request.id)) else { return reply(Self.notLeader) }
        guard found.ttl >= 0 else { return reply(.error(404, "lease not found")) }
        let keys = (request.keys ? state.lessor.keys(of: LeaseID(request.id)) : nil) ?? SortedLeaseKeys()
        leases.list(keys.count) {
            var response = LeasePB.LeaseInternalResponse()
            response.leaseTimeToLiveResponse = found
            response.leaseTimeToLiveResponse?.header = ResponseHeader()
            response.leaseTimeToLiveResponse?.keys = Array(keys.all)
            return response.encoded()
        } _: { result in
            switch result {
            case .success(let body): reply(PeerEndpointResponse(contentType: "application/protobuf", body: body))
            case .failure(let status): reply(.error(503, status.message))
            }
        }
    }
}
