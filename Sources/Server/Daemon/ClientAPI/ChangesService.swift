// Changes.Read returns everything stored since a revision, for the process that takes backups. The snapshot thread reads it. The
// member's own thread thus spends no more on a thousand changes than a watcher would cost it for one.

import GRPC
import LMDB
import Linux
import MVCC
import Primitives
import Protobuf
import StateMachine

extension ClientAPI {
    /// The size of an answer. It may be larger by one revision, because revisions are never split.
    private static let changesBytesMax = 1 << 20

    func addChanges() {
        add(RPC.Changes.read.path, for: .administrator, CoveyPB.ChangesRequest.self) {
            [unowned self] (_, request, reply) throws(GRPCStatus) in
            let (store, current) = (member.store, state.kv.currentRevision)
            // A reader that is up to date asks often.
            if request.firstRevision > current {
                return answer(reply, CoveyPB.ChangesResponse(lastRevision: request.firstRevision - 1, currentRevision: current))
            }
            scans.run(member.loop, { Self.changes(request, store, current) }) { [tether] body in
                tether.owner?.member.respond(reply, .success(body))
            }
        }
    }

    private static func changes(_ request: CoveyPB.ChangesRequest, _ store: LMDBStore, _ current: Int64) -> Bytes {
        let found = StoredChanges(from: request.firstRevision, store.view(), bytesMax: changesBytesMax)
        return CoveyPB.ChangesResponse(
            lastRevision: found.last, more: found.isMore, compactRevision: found.compacted, currentRevision: current,
            records: found.records
        ).encoded()
    }
}
