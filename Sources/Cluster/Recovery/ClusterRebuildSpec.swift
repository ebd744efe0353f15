// Specifies how a cluster is rebuilt from one copy of its data: a surviving member's, or a backup. One host starts a new timeline of the
// cluster with that data, and the others join it empty. The specification is recorded with the operation so that it can be resumed after a
// crash.

import JSON
import Primitives

package struct ClusterRebuildSpec: Sendable, Equatable {
    /// The backup from which the data comes, if it is not a member's.
    package struct Backup: Sendable, Equatable {
        package var path: String
        package var sha256: String
        package var bytes: UInt64

        package init(path: String, sha256: String, bytes: UInt64) {
            self.path = path
            self.sha256 = sha256
            self.bytes = bytes
        }

        /// The disk space for the file, the store made from it, and a log.
        package var bytesToRestore: UInt64 { 2 * bytes + 128 << 20 }
    }

    /// The host that starts the new timeline.
    package var host: String
    package var peerURL: String
    /// The token of the new timeline.
    package var token: String
    package var member: MemberID
    package var cluster: ClusterID
    /// The token of the timeline that ends; empty when there was none.
    package var ended: String
    /// Nil to use the data of the host's own member.
    package var backup: Backup?
    /// The amount by which the restored revision is raised; see `RevisionBump`.
    package var bump: Int64
    /// Voters that are off and will stay off, according to the operator.
    package var lost: [String]
    /// The hosts whose API servers are stopped first, and started at the end.
    package var apiServers: [String] = []
    /// The name of the quarantined data on `host` to start from, instead of its member's data; empty otherwise.
    package var quarantined = ""
    /// The lost hosts that the operator has excluded although they may respond. They are never contacted.
    package var distrusted: [String] = []
    /// The cluster ID and the revision of the data; 0 if the ID is unknown, as with a snapshot file.
    package var parent: UInt64 = 0
    package var branchRevision: Int64 = 0

    package init(
        host: String, peerURL: String, token: String, member: MemberID, cluster: ClusterID, ended: String, backup: Backup? = nil,
        bump: Int64, lost: [String] = []
    ) {
        self.host = host
        self.peerURL = peerURL
        self.token = token
        self.member = member
        self.cluster = cluster
        self.ended = ended
        self.backup = backup
        self.bump = bump
        self.lost = lost
    }

    package var json: JSONValue {
        var members: [JSONValue.Member] = [
            .init("host", .string(host)), .init("peerURL", .string(peerURL)), .init("token", .string(token)),
            .init("member", .string("\(member)")), .init("cluster", .string("\(cluster)")), .init("ended", .string(ended)),
            .init("bumpRevision", .number(bump)), .init("lost", .array(lost.map { .string($0) })),
        ]
        if !apiServers.isEmpty { members.append(.init("apiServers", .array(apiServers.map { .string($0) }))) }
        if !quarantined.isEmpty { members.append(.init("quarantined", .string(quarantined))) }
        if !distrusted.isEmpty { members.append(.init("distrusted", .array(distrusted.map { .string($0) }))) }
        if parent != 0 { members += [.init("parent", .number(parent)), .init("branchRevision", .number(branchRevision))] }
        if let backup {
            members.append(
                .init(
                    "backup",
                    .object([
                        .init("path", .string(backup.path)), .init("sha256", .string(backup.sha256)), .init("bytes", .number(backup.bytes)),
                    ])))
        }
        return .object(members)
    }

    /// Nil if the JSON is not such a specification.
    package init?(_ json: JSONValue) {
        guard let host = json["host"]?.string, let peerURL = json["peerURL"]?.string, let token = json["token"]?.string, !token.isEmpty,
            let member = json["member"]?.string.flatMap({ UInt64($0, radix: 16) }),
            let cluster = json["cluster"]?.string.flatMap({ UInt64($0, radix: 16) }), let ended = json["ended"]?.string,
            let bump = json["bumpRevision"]?.int64, bump >= 0, let lost = json["lost"]?.array
        else { return nil }
        if let given = json["backup"] {
            guard let path = given["path"]?.string, let sha256 = given["sha256"]?.string, sha256.utf8.count == 64,
                Hexadecimal.decode(sha256) != nil, let bytes = given["bytes"]?.uint64
            else { return nil }
            backup = Backup(path: path, sha256: sha256, bytes: bytes)
        } else {
            backup = nil
        }
        (self.host, self.peerURL, self.token, self.ended) = (host, peerURL, token, ended)
        (self.member, self.cluster) = (MemberID(member), ClusterID(cluster))
        (self.bump, self.lost) = (bump, lost.compactMap(\.string))
        (parent, branchRevision) = (json["parent"]?.uint64 ?? 0, json["branchRevision"]?.int64 ?? 0)
        quarantined = json["quarantined"]?.string ?? ""
        distrusted = json["distrusted"]?.array?.compactMap(\.string) ?? []
        apiServers = json["apiServers"]?.array?.compactMap(\.string) ?? []
    }
}
