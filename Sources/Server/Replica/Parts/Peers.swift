// The replica's side of the peer transport: it filters what arrives, and keeps the transport connected to the current members.

import Linux
import Primitives
import Protobuf
import Raft
import RaftTransport
import StateMachine

package final class Peers: ReplicaPart, PeerTransportDelegate {
    private static let heldRemovalsMax = 16

    /// Serves the endpoints that need the client API.
    package var endpoints: (PeerEndpoint, @escaping (PeerEndpointResponse) -> Void) -> Void = { $1(.error(503, "not ready")) }
    private let proposals: Proposals
    private let leadership: Leadership
    private let watermarks: AckWatermarkStore
    private let source: SnapshotSource
    private let installer: SnapshotInstaller
    private var connected: [MemberID] = []
    /// Proposals from other members to remove this member while it is the leader.
    private var heldRemovals: [(data: Bytes, since: UInt64)] = []
    private var failoverEnd: UInt64 = 0

    init(
        _ context: ReplicaContext, _ proposals: Proposals, _ leadership: Leadership, _ watermarks: AckWatermarkStore,
        _ source: SnapshotSource, _ installer: SnapshotInstaller
    ) {
        (self.proposals, self.leadership, self.watermarks) = (proposals, leadership, watermarks)
        (self.source, self.installer) = (source, installer)
        super.init(context)
    }

    func connect() {
        let others = state.membership.members.filter { $0.id != identity.member }
        for id in connected where !others.contains(where: { $0.id == id }) { transport?.removePeer(id) }
        for member in others { transport?.setPeer(member.id, urls: member.peerURLs) }
        connected = others.map(\.id)
    }

    /// Tells Raft how much the connections take. Called once per loop iteration.
    func updateRoom() {
        guard let transport else { return }
        let queueBytes = settings.peerQueueBytes
        raft.updateRoom { queueBytes - transport.queuedBytes(to: $0) }
    }

    func send(_ messages: consuming [Message]) {
        invariant(watermarks.fencedAfter == raft.fencedAfter, "messages are sent before the fence is durable")
        for message in messages.extract(where: { $0.kind == .snapshot }) { source.send(message) }
        transport?.send(messages)
    }

    // MARK: Transport callbacks

    private var acceptsInput: Bool {
        loop.assertOwner()
        return !isStopped
    }

    package func receivedSnapshot(_ message: Message, _ database: ReceivedSnapshotDatabase) {
        if acceptsInput { installer.received(message, database) }
    }

    package func snapshotSent(to id: MemberID, ok: Bool) { if acceptsInput { source.sent(to: id, ok: ok) } }
    package func unreachable(_ id: MemberID) { if acceptsInput { raft.reportUnreachable(id) } }
    package func selfRemoved(_ reason: String) { if acceptsInput { markRemoved(reason) } }
    package func isRemoved(_ id: MemberID) -> Bool { state.membership.removed.contains(id) }

    package func gone(_ id: MemberID) {
        guard acceptsInput else { return }
        if raft.leader == id { failoverEnd = loop.now + settings.electionTimeout }
        raft.reportGone(id)
    }

    /// Whether the leader has exited so recently that an etcd member would not have noticed yet.
    package var isFailingOver: Bool { loop.now < failoverEnd }

    package func serveEndpoint(_ endpoint: PeerEndpoint, _ respond: @escaping (PeerEndpointResponse) -> Void) {
        guard acceptsInput else { return respond(.error(503, "server stopped")) }
        switch endpoint {
        case .ackWatermark(let body): respond(watermarks.serve(body))
        case .revisions(let body): source.serveRevisions(body, respond)
        case .store(let body): respond(source.serveStore(body))
        default: endpoints(endpoint, respond)
        }
    }

    package func received(_ message: Message) {
        guard acceptsInput, !proposals.shouldDrop(message), !watermarks.defersVote(message) else { return }
        var message = message
        if message.kind == .propose {
            dropInvalidProposals(&message)
            if raft.isLeader {
                holdOwnRemoval(&message)
                proposals.delayForwarded(&message)
            }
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
        metrics.droppedForwardedWrites += UInt64(count - message.entries.count)
        warn(
            "dropped a forwarded proposal that cannot be applied",
            [("from", "\(message.from)"), ("entries", "\(count - message.entries.count)")])
    }

    /// An etcd member may propose the removal of its own leader without transferring leadership first. Peers ignore a removed member, so
    /// proposals would be lost and their clients would wait for the whole timeout. The leader therefore transfers leadership first, to the
    /// proposer if there is no other voter. It proposes its removal once the peers know the new leader and earlier messages have been
    /// forwarded.
    private func holdOwnRemoval(_ message: inout Message) {
        guard heldRemovals.count < Self.heldRemovalsMax, message.entries.contains(where: removesSelf),
            let next = leadership.successor(of: identity.member, except: message.from) ?? leadership.successor(of: identity.member)
        else { return }
        heldRemovals += message.entries.extract(where: removesSelf).map { ($0.data ?? [], loop.now) }
        raft.transferLeader(to: next)
    }

    /// Called at every heartbeat. Proposes the deferred removals of this member once leadership has moved, or after half the request
    /// timeout.
    func releaseRemovals() {
        guard let first = heldRemovals.first else { return }
        let isHandedOver = !raft.isLeader && leadership.isSettled
        if !isHandedOver, loop.now &- first.since < settings.requestTimeout / 2 {
            // Raft abandons a transfer after an election timeout if the target is too slow, so start it again.
            if raft.isLeader, raft.leaderTransferee == .none, let next = leadership.successor(of: identity.member) {
                raft.transferLeader(to: next)
            }
            return
        }
        for removal in exchange(&heldRemovals, with: []) { proposals.add(.confChange, .discard) { _ in removal.data } }
    }

    private func removesSelf(_ entry: Entry) -> Bool {
        guard entry.kind == .confChange, let data = entry.data else { return false }
        // An undecodable entry is reported when it is applied, not here.
        guard let change = try? RaftPB.ConfChange(decoding: data.rawSpan) else { return false }
        return change.type == .confChangeRemoveNode && change.nodeId == identity.member.rawValue
    }

}
