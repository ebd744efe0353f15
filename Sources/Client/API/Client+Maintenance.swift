// Cluster membership, alarms, and per-member maintenance operations.

import Primitives
import Protobuf

/// A member of the cluster.
public struct ClusterMember: Hashable, Sendable {
    /// The member's ID, unique within the cluster.
    public var id: UInt64
    /// Empty until the member has started for the first time.
    public var name: String
    /// The URLs at which other members reach this member.
    public var peerURLs: [String]
    /// The URLs that the member advertises to clients.
    public var clientURLs: [String]
    /// Whether the member is a learner, which replicates data but does not vote.
    public var isLearner: Bool

    init(_ member: Member) {
        id = member.id
        name = member.name
        peerURLs = member.peerURLs
        clientURLs = member.clientURLs
        isLearner = member.isLearner
    }
}

/// The state of one server.
public struct ServerStatus: Sendable {
    /// The ID of the member that responded.
    public var memberID: UInt64
    /// The etcd version that the server reports.
    public var version: String
    /// The ID of the leader according to this server; 0 if it has no leader.
    public var leaderID: UInt64
    /// The current revision of the server's key-value store.
    public var revision: Int64
    /// The size of the database file in bytes.
    public var storeBytes: Int64
    /// The part of ``storeBytes`` that is in use. Defragmentation releases the difference.
    public var storeBytesInUse: Int64
    /// The server's current Raft term.
    public var raftTerm: UInt64
    /// The index of the last Raft entry that the server knows to be committed.
    public var raftIndex: UInt64
    /// The index of the last Raft entry that the server has applied.
    public var appliedIndex: UInt64
    /// Whether the server is a learner.
    public var isLearner: Bool
    /// Problems that the server reports.
    public var errors: [String]

    /// Whether the server considers itself the leader.
    public var isLeader: Bool { leaderID != 0 && leaderID == memberID }
}

/// A cluster-wide alarm, which restricts the cluster until it is disarmed.
public struct Alarm: Hashable, Sendable {
    /// The cause of an alarm.
    public enum Kind: Hashable, Sendable {
        /// The storage quota is exceeded, and writes are rejected.
        case noSpace
        /// A member's data differs from the others'.
        case corrupt
        /// An alarm type that this client does not know, with its protobuf enum value.
        case other(Int32)

        init(_ wire: AlarmType) {
            switch wire {
            case .nospace: self = .noSpace
            case .corrupt: self = .corrupt
            default: self = .other(wire.rawValue)
            }
        }

        var wire: AlarmType {
            switch self {
            case .noSpace: .nospace
            case .corrupt: .corrupt
            case .other(let number): AlarmType(rawValue: number)
            }
        }
    }

    /// The ID of the member that raised the alarm.
    public var memberID: UInt64
    /// The cause of the alarm.
    public var kind: Kind
}

extension Client {
    // MARK: Members

    /// Lists the members of the cluster, with a linearizable read.
    public func members(timeout: Duration? = nil) async throws(ClientError) -> [ClusterMember] {
        try await cluster.memberList(MemberListRequest(linearizable: true), options(timeout)).members.map { ClusterMember($0) }
    }

    /// Replaces the endpoints with the client URLs of the cluster's members.
    public func syncEndpoints(timeout: Duration? = nil) async throws(ClientError) {
        let endpoints = try await members(timeout: timeout).filter { !$0.isLearner }.flatMap(\.clientURLs)
        // If the members advertise no URLs, the current endpoints stay.
        if !endpoints.isEmpty { setEndpoints(endpoints) }
    }

    /// Adds a member to the cluster's configuration and returns it. Start the new server afterwards. A learner does not count towards the
    /// quorum until it is promoted with ``promoteMember(_:timeout:)``.
    @discardableResult
    public func addMember(
        peerURLs: [String], asLearner: Bool = false, timeout: Duration? = nil
    ) async throws(ClientError) -> ClusterMember {
        let request = MemberAddRequest(peerURLs: peerURLs, isLearner: asLearner)
        return ClusterMember(try await cluster.memberAdd(request, options(timeout)).member ?? Member())
    }

    /// Removes a member from the cluster.
    public func removeMember(_ id: UInt64, timeout: Duration? = nil) async throws(ClientError) {
        _ = try await cluster.memberRemove(MemberRemoveRequest(id: id), options(timeout))
    }

    /// Replaces the peer URLs of a member.
    public func updateMember(_ id: UInt64, peerURLs: [String], timeout: Duration? = nil) async throws(ClientError) {
        _ = try await cluster.memberUpdate(MemberUpdateRequest(id: id, peerURLs: peerURLs), options(timeout))
    }

    /// Promotes a learner to a voting member.
    public func promoteMember(_ id: UInt64, timeout: Duration? = nil) async throws(ClientError) {
        _ = try await cluster.memberPromote(MemberPromoteRequest(id: id), options(timeout))
    }

    // MARK: One server

    /// Returns the status of one server. This does not need a quorum.
    public func status(of endpoint: String, timeout: Duration? = nil) async throws(ClientError) -> ServerStatus {
        let response = try await maintenance.status(StatusRequest(), at(endpoint, timeout))
        return ServerStatus(
            memberID: response.header?.memberId ?? 0, version: response.version, leaderID: response.leader,
            revision: response.header?.revision ?? 0, storeBytes: response.dbSize, storeBytesInUse: response.dbSizeInUse,
            raftTerm: response.raftTerm, raftIndex: response.raftIndex, appliedIndex: response.raftAppliedIndex,
            isLearner: response.isLearner, errors: response.errors)
    }

    /// Releases a server's unused database space to the file system. An etcd server does not serve requests while it defragments, so
    /// defragment one member at a time, and the leader last.
    public func defragment(_ endpoint: String, timeout: Duration? = nil) async throws(ClientError) {
        _ = try await maintenance.defragment(DefragmentRequest(), at(endpoint, timeout))
    }

    /// Returns a hash of one server's key-value data at a revision (0 for the current one), for comparing members.
    public func hash(of endpoint: String, at revision: Int64 = 0, timeout: Duration? = nil) async throws(ClientError) -> UInt32 {
        try await maintenance.hashKV(HashKVRequest(revision: revision), at(endpoint, timeout)).hash
    }

    /// Transfers leadership to another member. `endpoint` must belong to the current leader.
    public func moveLeader(from endpoint: String, to member: UInt64, timeout: Duration? = nil) async throws(ClientError) {
        _ = try await maintenance.moveLeader(MoveLeaderRequest(targetID: member), at(endpoint, timeout))
    }

    private func at(_ endpoint: String, _ timeout: Duration?) -> CallOptions {
        var there = options(timeout)
        there.endpoint = endpoint
        return there
    }

    // MARK: Alarms

    /// Lists the active alarms.
    public func alarms(timeout: Duration? = nil) async throws(ClientError) -> [Alarm] {
        try await maintenance.alarm(AlarmRequest(action: .get), options(timeout)).alarms.map {
            Alarm(memberID: $0.memberID, kind: Alarm.Kind($0.alarm))
        }
    }

    /// Clears an alarm after its cause has been removed.
    public func disarm(_ alarm: Alarm, timeout: Duration? = nil) async throws(ClientError) {
        let request = AlarmRequest(action: .deactivate, memberID: alarm.memberID, alarm: alarm.kind.wire)
        _ = try await maintenance.alarm(request, options(timeout))
    }

    // MARK: Snapshots

    /// Streams a snapshot of one server's database in etcd's format. Write the chunks to a file in order.
    ///
    ///     for try await chunk in client.snapshot(of: "127.0.0.1:2379") { try file.write(chunk.bytes) }
    ///
    /// The file ends with its own checksum, which `etcdutl snapshot status` and `restore` verify. If the transfer is interrupted
    /// the sequence throws; it never just ends early.
    public func snapshot(of endpoint: String) -> SnapshotChunks { SnapshotChunks(client: self, endpoint: endpoint) }
}

/// The chunks of a snapshot; see ``Client/snapshot(of:)``.
public struct SnapshotChunks: AsyncSequence, Sendable {
    /// One chunk of the snapshot file.
    public struct Chunk: Sendable {
        /// The bytes of this chunk.
        public var bytes: [UInt8]
        /// The number of database bytes that follow this chunk.
        public var remaining: UInt64
    }

    let client: Client
    let endpoint: String

    /// Receives the chunks of one snapshot.
    public struct Iterator: AsyncIteratorProtocol {
        let stream: MessageStream<SnapshotRequest, SnapshotResponse>
        var remaining: UInt64 = 1

        /// Returns the next chunk; nil after the last one. Throws if the stream ends before the snapshot is complete.
        public mutating func next(isolation actor: isolated (any Actor)?) async throws(ClientError) -> Chunk? {
            guard let response = try await stream.next() else {
                if remaining == 0 { return nil }
                throw ClientError(code: .dataLoss, message: "the snapshot ended early: \(remaining) bytes are missing")
            }
            remaining = response.remainingBytes
            return Chunk(bytes: response.blob, remaining: remaining)
        }
    }

    /// Returns an iterator that requests a new snapshot.
    public func makeAsyncIterator() -> Iterator {
        Iterator(stream: client.maintenance.snapshot(SnapshotRequest(), CallOptions(endpoint: endpoint)))
    }
}
