// Forwards requests that only the leader can serve: lease renewals, lease TTL queries and learner promotions.

import GRPC
import Linux
import MVCC
import Primitives
import Protobuf
import RaftTransport
import Replica
import StateMachine
import Transport

final class LeaderForwarder {
    private let member: Replica

    init(member: Replica) {
        self.member = member
    }

    private var state: StateMachine { member.state }

    /// Sends a request to the leader's peer port, and retries until a leader responds or the deadline passes. If this member becomes the
    /// leader meanwhile, `ifElected` is called instead of `done`.
    func forward(
        _ path: String, body: Bytes, token: String? = nil, until deadline: UInt64? = nil, ifElected: @escaping () -> Void,
        _ done: @escaping (Result<PeerResponse, GRPCStatus>) -> Void
    ) {
        let deadline = deadline ?? member.loop.now + member.settings.requestTimeout
        guard !member.isStopped else { return done(.failure(EtcdError.stopped)) }
        if member.raft.isLeader { return ifElected() }
        let now = member.loop.now
        guard now < deadline else {
            return done(.failure(member.hasLeader ? EtcdError.timeout : EtcdError.noLeader))
        }
        func again() {
            member.loop.schedule(after: 50_000_000) { [weak self] in
                self?.forward(path, body: body, token: token, until: deadline, ifElected: ifElected, done)
            }
        }
        guard let transport = member.transport, let leader = state.membership[member.raft.leader] else { return again() }
        var request = PeerRequest(
            leader.peerURLs, path, method: "POST", body: body, contentType: "application/protobuf",
            timeout: min(deadline - now, 1_000_000_000))
        request.token = token
        transport.fetch(request) { reply in
            switch reply {
            case .failure: again()
            case .success(let response) where response.status == 408 || response.text == "not a primary lessor": again()
            case .success(let response): done(.success(response))
            }
        }
    }
}
