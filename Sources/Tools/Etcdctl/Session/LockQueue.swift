// The queue behind locks and elections. Each client puts a key named after its lease under a common prefix, and the owner of the oldest key
// holds the lock. The layout is that of etcd's concurrency package, so the two interoperate.
//
//     mylock/694d7ba0d5f2a1b3    created at revision 84: holds the lock
//     mylock/694d7ba0d5f2a1b9    created at revision 90: waits for the previous key to be deleted

import CoveyClient
import EtcdToolSupport
import GRPC
import Linux
import Primitives
import Protobuf

struct LockQueue: Sendable {
    private let client: Client
    private let prefix: Bytes
    let key: Bytes
    private let lease: Int64

    init(_ client: Client, name: String, lease: LeaseSession) {
        self.client = client
        prefix = ArgumentBytesCodec.bytes(of: name + "/")
        key = prefix + Bytes(lease.id.hex.utf8)
        self.lease = lease.id
    }

    struct AcquiredLock: Sendable {
        /// The revision at which our key was created.
        var revision: Int64
        /// The response header from the moment the lock was acquired.
        var header: ResponseHeader
    }

    /// Joins the queue and returns when our key is first. After an error or a cancellation, the key is removed.
    func join(value: Bytes) async throws(ClientError) -> AcquiredLock {
        do throws(ClientError) {
            let (revision, owner, header) = try await enter(value)
            if owner == revision { return AcquiredLock(revision: revision, header: header) }
            try await waitForPredecessors(createdBefore: revision)
            let own = try await client.kv.range(RangeRequest(key: key), .patient)
            guard own.kvs.first != nil else { throw ClientError(EtcdError.sessionExpired) }
            return AcquiredLock(revision: revision, header: own.header ?? header)
        } catch {
            await leaveQuietly()
            throw error
        }
    }

    /// Creates our key unless it exists, and reads the oldest key in the same transaction.
    private func enter(_ value: Bytes) async throws(ClientError) -> (revision: Int64, owner: Int64, ResponseHeader) {
        let first = RangeRequest(
            key: prefix, rangeEnd: rangeEnd(ofPrefix: prefix), limit: 1, sortOrder: .ascend, sortTarget: .create)
        var transaction = TxnRequest()
        transaction.compare = [Compare(result: .equal, target: .create, key: key, targetUnion: .createRevision(0))]
        transaction.success = [
            RequestOp(request: .requestPut(PutRequest(key: key, value: value, lease: lease))),
            RequestOp(request: .requestRange(first)),
        ]
        transaction.failure = [
            RequestOp(request: .requestRange(RangeRequest(key: key))), RequestOp(request: .requestRange(first)),
        ]
        let response = try await client.kv.txn(transaction, .patient)
        let header = response.header ?? ResponseHeader()
        var revision = header.revision
        if !response.succeeded, case .responseRange(let own)? = response.responses.first?.response {
            revision = own.kvs.first?.createRevision ?? 0
        }
        guard case .responseRange(let owners)? = response.responses.last?.response else { return (revision, revision, header) }
        return (revision, owners.kvs.first?.createRevision ?? revision, header)
    }

    /// Waits for the newest key before ours to be deleted, then for the next, until there is none.
    private func waitForPredecessors(createdBefore revision: Int64) async throws(ClientError) {
        while true {
            let request = RangeRequest(
                key: prefix, rangeEnd: rangeEnd(ofPrefix: prefix), limit: 1, sortOrder: .descend, sortTarget: .create,
                maxCreateRevision: revision - 1)
            let ahead = try await client.kv.range(request, .patient)
            guard let other = ahead.kvs.first else { return }
            try await Self.waitForEnd(of: other.key, after: ahead.header?.revision ?? 0, client)
        }
    }

    static func waitForEnd(of key: Bytes, after revision: Int64, _ client: Client) async throws(ClientError) {
        let feed = ReconnectingWatch(client, WatchCreateRequest(key: key, startRevision: revision + 1))
        while let response = await feed.next() {
            if response.events.contains(where: { $0.type == .delete }) { return }
            // The events were compacted, so the caller must check again whether the key still exists.
            if response.compactRevision != 0 { return }
            if response.canceled { throw ClientError(EtcdError.lostWatcher) }
        }
        throw ClientError(EtcdError.contextCanceled)
    }

    /// Leaves the queue by deleting our key.
    func leave() async throws(ClientError) {
        _ = try await client.kv.deleteRange(DeleteRangeRequest(key: key), CallOptions(isSafe: true))
    }

    /// Runs in its own task, because ours may be cancelled. If this fails, our key disappears with the lease.
    private func leaveQuietly() async {
        let line = self
        _ = await Task { try? await line.leave() }.value
    }
}
