// One Lock or Campaign call. Its key waits under the name, and the oldest key holds the lock or leads the election.
//
//     enter --first--> granted
//       |                 ^
//       '--> wait --------'        a call that fails or is cancelled withdraws
//
// A retry has the same lease and so the same key, possibly on another member. The call that created the key is its creator, and the others
// are adopters. No call may delete a key through which another has been granted the lock (docs/adr/0045-one-call-pipeline.md).

import GRPC
import MVCC
import Primitives
import Protobuf
import Replica
import StateMachine

final class Contender {
    struct Grant {
        var key: LeaderKey
        /// From when the key was queued, and from when it was first.
        var enteredHeader: ResponseHeader
        var header: ResponseHeader
    }

    private enum Role {
        /// `mayDeleteFirst`: no other call can have been granted the lock without writing the key.
        case creator(mayDeleteFirst: Bool)
        case adopter
    }

    /// This call's place in the queue.
    private struct Place {
        var role: Role
        var createRevision: Int64
        var header: ResponseHeader
    }

    private let client: InProcessClient
    private let caller: Caller
    private let name: Bytes
    /// Nil for a lock, which leaves the value of an existing key alone.
    private let value: Bytes?
    /// If the server chooses the lease, no other call can share the key.
    private let isLeasePrivate: Bool
    private var lease: Int64
    private var place: Place?
    private var watches: [DeletionWatch] = []
    /// Nil once the call is over.
    private var done: ((Result<Grant, GRPCStatus>) -> Void)?

    private init(
        _ client: InProcessClient, _ caller: Caller, name: Bytes, value: Bytes?, lease: Int64,
        _ done: @escaping (Result<Grant, GRPCStatus>) -> Void
    ) {
        self.client = client
        self.caller = caller
        self.name = name
        self.value = value
        self.lease = lease
        self.done = done
        isLeasePrivate = lease == 0
    }

    /// The contender lives for as long as it waits for a request or a watch.
    static func start(
        _ client: InProcessClient, _ caller: Caller, name: Bytes, value: Bytes?, lease: Int64,
        _ done: @escaping (Result<Grant, GRPCStatus>) -> Void
    ) {
        let contender = Contender(client, caller, name: name, value: value, lease: lease, done)
        caller.lifetime?.whenCancelled { [weak contender] in contender?.end(.failure($0)) }
        guard contender.done != nil else { return }
        client.leaseOrNew(lease, caller) { result in
            guard let lease = contender.unwrap(result) else { return }
            contender.lease = lease
            contender.enter()
        }
    }

    private var member: Replica { client.member }
    private var prefix: Bytes { name + "/".utf8 }
    private var key: Bytes { prefix + String(lease, radix: 16).utf8 }

    // MARK: Getting the lock

    private func enter() {
        place = nil
        let put = RequestOp(request: .requestPut(PutRequest(key: key, value: value ?? [], lease: lease)))
        let oldest = RequestOp(request: .requestRange(queue(.ascend)))
        let txn = TxnRequest(compare: [Compare(key, createdAt: 0)], success: [put, oldest], failure: [readOwnKey, oldest])
        transact(txn, as: caller) { [self] result in
            switch result {
            case .success(let response): entered(response)
            case .failure(let status): end(.failure(InProcessClient.asUnknown(status)))
            }
        }
    }

    private func entered(_ response: TxnResponse) {
        let header = response.header ?? ResponseHeader()
        let existing = response.firstPair(ofRange: 0)
        let createRevision = existing?.createRevision ?? header.revision
        let isFirst = response.firstPair(ofRange: 1)?.createRevision == createRevision
        let role: Role = existing == nil ? .creator(mayDeleteFirst: !isFirst || isLeasePrivate) : .adopter
        let place = Place(role: role, createRevision: createRevision, header: header)
        guard done != nil else {
            // The key that a cancelled call finds may belong to its retry.
            if existing == nil { withdraw(place, as: caller) }
            return
        }
        self.place = place

        if let existing, let value, existing.value != value {
            return write(PutRequest(key: key, value: value, lease: lease), place) { [self] _ in wait(place) }
        }
        if isFirst { cameFirst(place, version: existing?.version ?? 1, header) } else { wait(place) }
    }

    /// Waits until the next older key is deleted, and looks again.
    private func wait(_ place: Place) {
        let predecessor = RequestOp(request: .requestRange(queue(.descend, before: place.createRevision)))
        transact(TxnRequest(success: [readOwnKey, predecessor]), as: caller) { [self] result in
            if done != nil, case .failure(EtcdError.leaderChanged) = result { return wait(place) }
            guard let response = unwrap(result) else { return }
            guard let own = response.firstPair(ofRange: 0), own.createRevision == place.createRevision else { return lostKey(place) }
            let header = response.header ?? ResponseHeader()
            guard let older = response.firstPair(ofRange: 1) else { return cameFirst(place, version: own.version, header) }
            watches = [older.key, key].map { watched in
                DeletionWatch(client, caller, key: watched, from: header.revision + 1) { [self] in
                    closeWatches()
                    wait(place)
                }
            }
        }
    }

    /// An adopter's key may have been withdrawn by its creator. If the lease has ended instead, entering again fails.
    private func lostKey(_ place: Place) {
        if case .adopter = place.role { return enter() }
        self.place = nil
        end(.failure(EtcdError.sessionExpired))
    }

    /// A creator that had to queue deletes its key when it is cancelled, unless the key was written. So an adopter writes it first.
    private func cameFirst(_ place: Place, version: Int64, _ header: ResponseHeader) {
        guard case .adopter = place.role, version == 1 else { return grant(place, header) }
        var ahead = queue(.descend, before: place.createRevision)
        ahead.revision = place.createRevision
        ahead.serializable = true
        client.call(RPC.KV.range.path, ahead, caller, RangeResponse.self) { [self] result in
            guard done != nil else { return }
            // A failure, usually a compacted revision, leaves open whether the creator had to queue.
            if case .success(let response) = result, response.kvs.isEmpty { return grant(place, header) }
            write(PutRequest(key: key, ignoreValue: true, ignoreLease: true), place) { [self] in grant(place, $0) }
        }
    }

    private func write(_ put: PutRequest, _ place: Place, _ then: @escaping (ResponseHeader) -> Void) {
        let txn = TxnRequest(compare: [Compare(key, createdAt: place.createRevision)], success: [RequestOp(request: .requestPut(put))])
        transact(txn, as: caller) { [self] result in
            guard let response = unwrap(result) else { return }
            if response.succeeded { then(response.header ?? ResponseHeader()) } else { lostKey(place) }
        }
    }

    private func grant(_ place: Place, _ header: ResponseHeader) {
        let key = LeaderKey(name: name, key: key, rev: place.createRevision, lease: lease)
        end(.success(Grant(key: key, enteredHeader: place.header, header: header)))
    }

    // MARK: Ending

    /// Returns nil if the call is over, or has failed with this result.
    private func unwrap<Value>(_ result: Result<Value, GRPCStatus>) -> Value? {
        switch result {
        case .success(let value): return done == nil ? nil : value
        case .failure(let status):
            end(.failure(InProcessClient.asUnknown(status)))
            return nil
        }
    }

    private func end(_ result: Result<Grant, GRPCStatus>) {
        guard let done = done.take() else { return }
        closeWatches()
        // Before the response, so that the withdrawal precedes a retry through this member.
        if case .failure = result, let place { withdraw(place, as: caller) }
        done(result)
        caller.lifetime?.finish()
    }

    private func closeWatches() { for watch in exchange(&watches, with: []) { watch.close() } }

    /// Repeats the withdrawal until it is applied or the lease has ended, because a key that stays would get the lock for nobody.
    private func withdraw(_ place: Place, as caller: Caller) {
        if case .creator(mayDeleteFirst: false) = place.role, member.settings.plantedDefect != .withdrawsHeldLock { return }
        client.call(RPC.KV.txn.path, withdrawal(place), caller, TxnResponse.self, outlivesCaller: true) { [self] result in
            guard case .failure(let status) = result, !member.isStopped, member.state.lessor.contains(LeaseID(lease)) else { return }
            // The user may have lost the permission since it queued.
            var root = Caller()
            root.login = member.state.auth.rootLogin
            let isTransient = status.code == .unavailable || status == EtcdError.tooManyRequests
            member.loop.schedule(after: member.settings.electionTimeout) { [self] in withdraw(place, as: isTransient ? caller : root) }
        }
    }

    private func withdrawal(_ place: Place) -> TxnRequest {
        let delete = RequestOp(request: .requestDeleteRange(DeleteRangeRequest(key: key)))
        if member.settings.plantedDefect == .withdrawsHeldLock { return TxnRequest(success: [delete]) }
        switch place.role {
        case .creator:
            let isUnwritten = Compare(result: .equal, target: .mod, key: key, targetUnion: .modRevision(place.createRevision))
            return TxnRequest(compare: [isUnwritten], success: [delete])
        case .adopter:
            let isFirst = Compare(
                result: .greater, target: .create, key: prefix, targetUnion: .createRevision(place.createRevision - 1),
                rangeEnd: rangeEnd(ofPrefix: prefix))
            let deleteOwn = TxnRequest(compare: [Compare(key, createdAt: place.createRevision)], success: [delete])
            return TxnRequest(compare: [isFirst], failure: [RequestOp(request: .requestTxn(deleteOwn))])
        }
    }

    // MARK: Requests

    private var readOwnKey: RequestOp { RequestOp(request: .requestRange(RangeRequest(key: key))) }

    /// The oldest key (`.ascend`) or the newest one (`.descend`), among those created before a revision.
    private func queue(_ order: RangeRequest.SortOrder, before revision: Int64? = nil) -> RangeRequest {
        var range = RangeRequest(key: prefix, rangeEnd: rangeEnd(ofPrefix: prefix), limit: 1, sortOrder: order, sortTarget: .create)
        range.keysOnly = true
        range.maxCreateRevision = revision.map { $0 - 1 } ?? 0
        return range
    }

    private func transact(_ txn: TxnRequest, as caller: Caller, _ done: @escaping (Result<TxnResponse, GRPCStatus>) -> Void) {
        client.call(RPC.KV.txn.path, txn, caller, TxnResponse.self, done)
    }
}

extension Compare {
    /// With revision 0, whether the key does not exist.
    init(_ key: Bytes, createdAt revision: Int64) {
        self.init(result: .equal, target: .create, key: key, targetUnion: .createRevision(revision))
    }
}

extension TxnResponse {
    /// Nil if the operation at this position found nothing, or is not a range.
    fileprivate func firstPair(ofRange position: Int) -> KeyValue? {
        guard case .responseRange(let range)? = responses[position].response else { return nil }
        return range.kvs.first
    }
}
