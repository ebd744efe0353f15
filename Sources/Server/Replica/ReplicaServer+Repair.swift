// Serves repair requests from a peer whose store is damaged. etcd members do not have these peer endpoints.
//
//     POST /covey/revisions   "FROM TO" in hexadecimal   -> the records between them, as a list
//     POST /covey/store       "MEMBER INDEX"             -> 202, and the whole store follows as a snapshot of at least that entry

import Primitives
import Raft
import RaftTransport
import StateMachine

extension ReplicaServer {
    /// The message context of a snapshot that was requested for a store repair. A running member discards such a snapshot, because Raft
    /// would treat its sender as the leader.
    static let repairMarker = Bytes("mend".utf8)

    func sendRevisions(_ body: Bytes, _ response: @escaping (PeerEndpointResponse) -> Void) {
        whenStored { [weak self] in
            guard let self, !isStopped else { return response(.error(503, "server stopped")) }
            response(.revisions(requestedBy: body, read: store.revisions))
        }
    }

    func sendStore(to body: Bytes, _ response: @escaping (PeerEndpointResponse) -> Void) {
        let words = String(decoding: body, as: UTF8.self).split(separator: " ")
        guard words.count == 2, let id = MemberID(hexadecimal: String(words[0])), let index = LogIndex(words[1]) else {
            return response(.error(400, "expected a member ID and an index"))
        }
        guard id != identity.member, state.membership[id] != nil else { return response(.error(404, "no such member")) }
        guard transfersUnderWay == 0 else { return response(.error(503, "a store is being sent already")) }
        guard state.appliedIndex >= index else { return response(.error(409, "this member is behind")) }
        var message = Message(.snapshot, to: id, from: identity.member, term: raft.term)
        message.context = Self.repairMarker
        message.snapshot = Snapshot(metadata: SnapshotMetadata(index: index, term: 0, confState: raft.confState))
        sendStore(message)
        response(PeerEndpointResponse(202, contentType: "text/plain", body: []))
    }
}

extension PeerEndpointResponse {
    /// If the records exceed this size, the peer fetches a whole store instead.
    private static let revisionBytesMax = 7 << 20

    /// The response to POST /covey/revisions.
    package static func revisions(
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
