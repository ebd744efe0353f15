// The callbacks through which the peer transport calls the member.

import Primitives
import Protobuf
import Raft
import RaftTransport
import StateMachine

extension ReplicaServer: PeerTransportDelegate {
    package func received(_ message: Message) {
        guard !isStopped, !shouldDropAppend(message) else { return }
        var message = message
        if ackWatermarks.defersVote(message) { return }
        if message.kind == .propose {
            dropInvalidProposals(&message)
            if raft.isLeader { holdOwnRemoval(&message) }
        }
        let before = raft.rejections
        raft.step(message)
        // Log only at powers of two, because heartbeats arrive ten times a second.
        if raft.rejections != before, raft.rejections & before == 0 {
            warn(
                Self.explanation(raft.lastRejection),
                [("from", "\(message.from)"), ("term", "\(message.term)"), ("leader", "\(raft.leader)"), ("count", "\(raft.rejections)")])
        }
    }

    private static func explanation(_ rejection: MessageRejectionReason) -> String {
        switch rejection {
        case .malformed: "ignored a malformed Raft message"
        case .secondLeader: "ignored a message from a second leader in the same term"
        case .contradictsCommitted:
            "the leader lacks entries that this member has committed, so this member does not follow it: a majority has lost data. "
                + "Save this member's data directory; then restore the cluster from it, or rebuild this member"
        case .acknowledgesUnknownEntry:
            "a member has committed entries that this leader lacks: a majority has lost data. "
                + "Save that member's data directory; then restore the cluster from it, or rebuild that member"
        }
    }

    /// Another member may have forwarded a proposal without checking it. One that cannot be applied must not be committed, so it is
    /// dropped here, and its proposer reports a timeout.
    private func dropInvalidProposals(_ message: inout Message) {
        let count = message.entries.count
        message.entries.removeAll { entry in
            let data = entry.data ?? []
            return entry.kind == .normal ? !state.canApply(data.rawSpan) : !state.canApplyMembershipChange(data.rawSpan)
        }
        guard message.entries.count < count else { return }
        warn(
            "dropped a forwarded proposal that cannot be applied",
            [("from", "\(message.from)"), ("entries", "\(count - message.entries.count)")])
    }

    /// An etcd member may propose the removal of its own leader without transferring leadership first. Peers ignore a removed member, so
    /// proposals would be lost and their clients would wait for the whole timeout. The leader therefore transfers leadership first, to the
    /// proposer if there is no other voter. It proposes its removal once the peers know the new leader and earlier messages have been
    /// forwarded.
    private func holdOwnRemoval(_ message: inout Message) {
        guard heldRemovals.count < ReplicaServer.heldRemovalsMax, message.entries.contains(where: removesSelf),
            let next = successor(of: identity.member, except: message.from) ?? successor(of: identity.member)
        else { return }
        for entry in message.entries where removesSelf(entry) {
            heldRemovals.append(Proposal(kind: entry.kind, data: entry.data ?? [], started: loop.now))
        }
        message.entries.removeAll(where: removesSelf)
        raft.transferLeader(to: next)
    }

    private static let heldRemovalsMax = 16

    /// Called at every heartbeat. Proposes the deferred removals of this member once leadership has moved, or after half the request
    /// timeout.
    func releaseRemovals() {
        guard let first = heldRemovals.first else { return }
        let isHandedOver = !raft.isLeader && leadershipIsSettled
        if !isHandedOver, loop.now &- first.started < settings.requestTimeout / 2 {
            // Raft abandons a transfer after an election timeout if the target is too slow, so start it again.
            if raft.isLeader, raft.leaderTransferee == .none, let next = successor(of: identity.member) {
                raft.transferLeader(to: next)
            }
            return
        }
        for proposal in heldRemovals { core.proposals.add(proposal) }
        heldRemovals = []
    }

    /// Whether the leader has been known for a heartbeat interval, so that the other members know it too.
    package var leadershipIsSettled: Bool { hasLeader && loop.now &- leaderSince >= settings.heartbeat }

    private func removesSelf(_ entry: Entry) -> Bool {
        guard entry.kind == .confChange, let data = entry.data else { return false }
        // An undecodable entry is reported when it is applied, not here.
        guard let change = try? RaftPB.ConfChange(decoding: data.rawSpan) else { return false }
        return change.type == .confChangeRemoveNode && change.nodeId == identity.member.rawValue
    }

    package func unreachable(_ id: MemberID) {
        guard !isStopped else { return }
        raft.reportUnreachable(id)
    }

    package func gone(_ id: MemberID) {
        guard !isStopped else { return }
        raft.reportGone(id)
    }

    package func isRemoved(_ id: MemberID) -> Bool { state.membership.removed.contains(id) }

    package func selfRemoved(_ reason: String) {
        markRemoved()
        onRemoved(reason)
    }

    package func serveEndpoint(_ page: PeerEndpoint, _ response: @escaping (PeerEndpointResponse) -> Void) {
        guard !isStopped else { return response(.error(503, "server stopped")) }
        switch page {
        case .ackWatermark(let body): response(ackWatermarks.serve(body))
        case .revisions(let body): sendRevisions(body, response)
        case .store(let body): sendStore(to: body, response)
        default: servePeerEndpoint(page, response)
        }
    }

    /// How stable the connection to a member is. The strict reconfiguration check uses this.
    package func connectivity(_ id: MemberID) -> Membership.Connectivity {
        if id == identity.member { return .steady }
        guard let since = transport?.activeSince(id) else { return .disconnected }
        return loop.now &- since >= 5_000_000_000 ? .steady : .recent
    }

    /// Whether a learner has at least 90 % of the leader's log, so that it may be promoted; nil if its progress is unknown to this member.
    package func isInSync(_ learner: MemberID) -> Bool? {
        let status = raft.peerStatus
        guard let own = status.first(where: { $0.id == identity.member }), let other = status.first(where: { $0.id == learner })
        else { return nil }
        return Double(other.match) >= Double(own.match) * 0.9
    }
}
