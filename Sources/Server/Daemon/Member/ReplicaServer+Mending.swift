// Helps another member whose store is damaged. It asks at the peer port, like for the promises: etcd's members do not know these
// pages.
//
//     POST /covey/revisions   "FROM TO" in hexadecimal   -> the records between them, as a list
//     POST /covey/store       "MEMBER INDEX"             -> 202, and the whole store follows as a snapshot of at least that entry

import Primitives
import Raft
import StateMachine

extension ReplicaServer {
    /// Raft takes a snapshot for the word of a leader. One that was only asked for says so, and no running member looks at it.
    static let mendingMark = Bytes("mend".utf8)

    func sendRevisions(_ body: Bytes, _ answer: @escaping (PeerPageAnswer) -> Void) {
        whenStored { [weak self] in
            guard let self, !isStopped else { return answer(.error(503, "server stopped")) }
            answer(.revisions(requestedBy: body, read: store.revisions))
        }
    }

    func sendStore(to body: Bytes, _ answer: @escaping (PeerPageAnswer) -> Void) {
        let words = String(decoding: body, as: UTF8.self).split(separator: " ")
        guard words.count == 2, let id = MemberID(hexadecimal: String(words[0])), let index = LogIndex(words[1]) else {
            return answer(.error(400, "want a member and an entry"))
        }
        guard id != identity.member, state.membership[id] != nil else { return answer(.error(404, "no such member")) }
        guard transfersUnderWay == 0 else { return answer(.error(503, "a store is being sent already")) }
        guard state.appliedIndex >= index else { return answer(.error(409, "this member is behind")) }
        var message = Message(.snapshot, to: id, from: identity.member, term: raft.term)
        message.context = Self.mendingMark
        message.snapshot = Snapshot(metadata: SnapshotMetadata(index: index, term: 0, confState: raft.confState))
        sendStore(message)
        answer(PeerPageAnswer(202, contentType: "text/plain", body: []))
    }
}

extension PeerPageAnswer {
    /// The other member fetches a whole store if that is too little.
    private static let revisionBytesMax = 7 << 20

    /// The response to POST /covey/revisions.
    static func revisions(
        requestedBy body: Bytes, read: (_ from: Bytes, _ to: Bytes, _ bytesMax: Int) throws -> Bytes?
    ) -> PeerPageAnswer {
        let words = String(decoding: body, as: UTF8.self).split(separator: " ", omittingEmptySubsequences: false)
        guard words.count == 2, let from = Hexadecimal.decode(String(words[0])), let to = Hexadecimal.decode(String(words[1])) else {
            return .error(400, "want two keys")
        }
        do {
            guard let list = try read(from, to, revisionBytesMax) else {
                return .error(409, "these revisions are damaged here, too, or too many")
            }
            return PeerPageAnswer(contentType: "application/octet-stream", body: list)
        } catch { return .error(500, "\(error)") }
    }
}
