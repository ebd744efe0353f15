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

    /// Sends a request to the leader's peer port, and retries until a leader responds or the request timeout has passed. If this member
    /// becomes the leader meanwhile, `ifElected` is called instead of `done`.
    func forward(
        _ path: String, body: Bytes, token: String? = nil, since: UInt64? = nil, ifElected: @escaping () -> Void,
        _ done: @escaping (Result<PeerResponse, GRPCStatus>) -> Void
    ) {
        guard !member.isStopped else { return done(.failure(EtcdError.stopped)) }
        if member.raft.isLeader { return ifElected() }
        let since = since ?? member.loop.now
        let (elapsed, settings) = (member.loop.now - since, member.settings)
        guard elapsed < settings.requestTimeout else { return done(.failure(member.hasLeader ? EtcdError.timeout : EtcdError.noLeader)) }

        var isOver = false
        func again() {
            guard !exchange(&isOver, with: true) else { return }
            member.loop.schedule(after: settings.heartbeat / 2) { [weak self] in
                self?.forward(path, body: body, token: token, since: since, ifElected: ifElected, done)
            }
        }
        guard let transport = member.transport, let leader = state.membership[member.raft.leader] else { return again() }
        // A request may be lost, so the first attempt is short. Later ones are longer, because the leader may just be slow.
        let timeout = min(settings.requestTimeout - elapsed, max(settings.electionTimeout, 2 * elapsed))
        var request = PeerRequest(leader.peerURLs, path, method: "POST", body: body, contentType: "application/protobuf", timeout: timeout)
        request.token = token
        transport.fetch(request) { reply in
            guard case .success(let response) = reply, response.status != 408, response.text != "not a primary lessor" else {
                return again()
            }
            if !exchange(&isOver, with: true) { done(.success(response)) }
        }
        whenReplaced(leader.id, unless: { isOver }, again)
    }

    private func whenReplaced(_ leader: MemberID, unless isOver: @escaping () -> Bool, _ body: @escaping () -> Void) {
        member.loop.schedule(after: member.settings.heartbeat) { [weak self] in
            guard let self, !isOver() else { return }
            if member.hasLeader, member.raft.leader != leader { body() } else { whenReplaced(leader, unless: isOver, body) }
        }
    }
}
