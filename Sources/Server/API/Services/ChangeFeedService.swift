// Changes.Read returns everything stored since a revision, for the backup process. The scan thread reads the store, so a thousand changes
// cost the main thread no more than one watch event.

import GRPC
import Linux
import MVCC
import Primitives
import Protobuf
import Replica
import StateMachine

final class ChangeFeedService {
    private let member: Replica
    private let scans: Worker

    init(member: Replica, scans: Worker) {
        self.member = member
        self.scans = scans
    }

    private var state: StateMachine { member.state }

    /// The size limit of a response. It may be exceeded by one revision, because revisions are never split.
    private static let changesBytesMax = 1 << 20

    func register(in methods: MethodTable) {
        methods.add(RPC.Changes.read.path, for: .administrator, CoveyPB.ChangesRequest.self) {
            [unowned self] (_, request, reply) throws(GRPCStatus) in
            let (store, current, cluster) = (member.store, state.kv.currentRevision, state.responseHeader.clusterId)
            // Fast path: there are no new changes. This is the common case, because an up-to-date client polls.
            if request.firstRevision > current {
                return member.respond(
                    reply, with: CoveyPB.ChangesResponse(lastRevision: request.firstRevision - 1, currentRevision: current))
            }
            scans.run(member.loop, { Self.changes(request, store, current, cluster) }) { [weak self] body in
                self?.member.respond(reply, .success(body))
            }
        }
        methods.add(RPC.Changes.readState.path, for: .administrator, CoveyPB.StateRequest.self) { [unowned self] (_, _, reply) in
            member.reads.linearizable { [weak self] failure in
                guard let self else { return }
                if let failure { return member.respond(reply, .failure(failure)) }
                let (revision, index, term) = (state.kv.currentRevision, state.appliedIndex, state.appliedTerm)
                member.respondingOnError(reply) { () throws(GRPCStatus) in
                    try member.storeWriter.whenStored { [weak self] in self?.sendState(reply, atLeast: revision, index: index, term: term) }
                }
            }
        }
    }

    private func sendState(_ reply: Reply, atLeast revision: Int64, index: LogIndex, term: Term) {
        let (store, cluster) = (member.store, state.responseHeader.clusterId)
        let read: @Sendable () -> Bytes = {
            var found = CoveyPB.State(store.view(), atLeast: revision)
            (found.clusterId, found.appliedIndex, found.appliedTerm) = (cluster, index, term)
            return found.encoded()
        }
        scans.run(member.loop, read) { [weak self] body in self?.member.respond(reply, .success(body)) }
    }

    private static func changes(_ request: CoveyPB.ChangesRequest, _ store: any ReplicaStore, _ current: Int64, _ cluster: UInt64) -> Bytes
    {
        let found = ChangeHistoryChunk(from: request.firstRevision, store.view(), bytesMax: changesBytesMax)
        return CoveyPB.ChangesResponse(
            lastRevision: found.last, more: found.isMore, compactRevision: found.compacted, currentRevision: current,
            records: found.records, clusterId: cluster
        ).encoded()
    }
}
