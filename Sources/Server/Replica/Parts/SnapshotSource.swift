// Sends this member's data to a peer that is too far behind for the log, or whose store is damaged. etcd lacks the repair endpoints:
//
//     POST /covey/revisions   "FROM TO" in hexadecimal   -> the records between them, as a list
//     POST /covey/store       "MEMBER INDEX"             -> 202, and the whole store follows as a snapshot of at least that entry
//     POST /covey/store       "MEMBER pending"           -> 202 while that store is being prepared or sent

import GRPC
import Linux
import MVCC
import Primitives
import Raft
import RaftTransport
import StateMachine
import Telemetry

final class SnapshotSource: ReplicaPart {
    /// The message context of a snapshot that was requested for a store repair. A running member discards such a snapshot, because Raft
    /// would treat its sender as the leader.
    static let repairMarker = Bytes("mend".utf8)

    private let writer: StoreWriter
    private let truncator: LogTruncator
    /// Not shared, because preparing an image reads the whole store, which may take minutes.
    private let worker = Worker(name: "snapshot-plan")
    private var startTimes: [MemberID: UInt64] = [:]

    init(_ context: ReplicaContext, _ writer: StoreWriter, _ truncator: LogTruncator) {
        (self.writer, self.truncator) = (writer, truncator)
        super.init(context)
    }

    func send(_ message: Message) {
        invariant(message.kind == .snapshot && message.to != identity.member, "a snapshot is sent to a peer")
        truncator.transferBegan()
        startTimes[message.to] = loop.now
        report("sending database snapshot", [("remote-peer-id", "\(message.to)")])
        var isPrepared = false
        reportPeriodically("still reading the store to prepare a snapshot") { isPrepared ? nil : [("remote-peer-id", "\(message.to)")] }
        let done = whileRunning { [unowned self] (result: Result<(any StoreImage, Snapshot), any Error>) in
            isPrepared = true
            send(result, message)
        }
        writer.afterCommit { [unowned self] in worker.run(loop, { [store] in Result { try Self.read(store) } }, done) }
    }

    /// An image of the store and its description, both from one transaction.
    private static func read(_ store: any ReplicaStore) throws -> (any StoreImage, Snapshot) {
        let image = try store.image(digest: false)
        let view = image.view
        var membership = Membership()
        try membership.restore(view)
        let metadata = SnapshotMetadata(
            index: StateMachine.appliedIndex(in: view), term: StateMachine.appliedTerm(in: view), confState: ConfState(membership))
        return (image, Snapshot(metadata: metadata, data: membership.snapshotDocument))
    }

    private func send(_ result: Result<(any StoreImage, Snapshot), any Error>, _ message: Message) {
        guard case .success(let (image, snapshot)) = result, raft.term == message.term,
            snapshot.metadata.index >= message.snapshot?.metadata.index ?? 0
        else {
            if case .failure(let error) = result { warn("cannot read the store for a snapshot", [("error", "\(error)")]) }
            return sent(to: message.to, ok: false)
        }
        invariant(snapshot.metadata.index <= state.appliedIndex, "a snapshot contains entries that were not applied")
        var message = message
        message.snapshot = snapshot
        transport?.sendSnapshot(message, database: image)
    }

    func sent(to id: MemberID, ok: Bool) {
        truncator.transferEnded()
        if let began = startTimes.removeValue(forKey: id) {
            families?.disk.backendSnapshotDurationSeconds.observe(nanoseconds: loop.now - began)
        }
        if ok { report("sent database snapshot", [("remote-peer-id", "\(id)")]) } else { raft.reportUnreachable(id) }
        raft.reportSnapshot(to: id, succeeded: ok)
        loop.iterateAgain()
    }

    func serveRevisions(_ body: Bytes, _ respond: @escaping (PeerEndpointResponse) -> Void) {
        do {
            try writer.whenStored { [unowned self] in respond(.revisions(requestedBy: body, read: store.revisions)) }
        } catch { respond(.error(503, error.message)) }
    }

    func serveStore(_ body: Bytes) -> PeerEndpointResponse {
        let words = String(decoding: body, as: UTF8.self).split(separator: " ")
        let accepted = PeerEndpointResponse(202, contentType: "text/plain", body: [])
        if words.count == 2, words[1] == "pending", let id = MemberID(hexadecimal: String(words[0])) {
            return startTimes[id] == nil ? .error(409, "no store is being sent to this member") : accepted
        }
        guard words.count == 2, let id = MemberID(hexadecimal: String(words[0])), let index = LogIndex(words[1]) else {
            return .error(400, "expected a member ID and an index")
        }
        guard id != identity.member, state.membership[id] != nil else { return .error(404, "no such member") }
        guard truncator.transfers == 0 else { return .error(503, "a store is being sent already") }
        guard state.appliedIndex >= index else { return .error(409, "this member is behind") }
        var message = Message(.snapshot, to: id, from: identity.member, term: raft.term)
        message.context = Self.repairMarker
        message.snapshot = Snapshot(metadata: SnapshotMetadata(index: index, term: 0, confState: raft.confState))
        send(message)
        return accepted
    }
}

extension PeerEndpointResponse {
    /// If the records exceed this size, the peer fetches a whole store instead.
    private static let revisionBytesMax = 7 << 20

    /// The response to POST /covey/revisions.
    static func revisions(
        requestedBy body: Bytes, read: (_ from: Bytes, _ to: Bytes, _ bytesMax: Int) throws -> Bytes?
    ) -> PeerEndpointResponse {
        let words = String(decoding: body, as: UTF8.self).split(separator: " ", omittingEmptySubsequences: false)
        guard words.count == 2, let from = Hexadecimal.decode(String(words[0])), let to = Hexadecimal.decode(String(words[1])) else {
            return .error(400, "expected two keys")
        }
        do {
            guard let list = try read(from, to, revisionBytesMax) else {
                return .error(409, "the requested revisions are too large, or damaged on this member too")
            }
            return PeerEndpointResponse(contentType: "application/octet-stream", body: list)
        } catch { return .error(500, "\(error)") }
    }
}
