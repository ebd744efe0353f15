// Describes a full backup without opening it, in a small JSON file beside it. The file is written last, so an interrupted backup
// has none. It is written again once the backup has been verified.

import JSON
import Primitives

package struct BackupManifest: Equatable, Sendable {
    package enum State: Equatable, Sendable {
        /// The backup is in the target but not verified yet.
        case taken
        /// The backup was read back from the target and decrypted, and passed a test restore.
        case verified(BackupTimestamp)
        /// A check found a mismatch. The backup is kept, but never counted.
        case suspect(String)

        package var label: String {
            switch self {
            case .taken: "taken"
            case .verified: "verified"
            case .suspect: "suspect"
            }
        }
        package var isVerified: Bool { if case .verified = self { true } else { false } }
        package var isSuspect: Bool { if case .suspect = self { true } else { false } }
    }

    /// The size and digest of a file.
    package struct StoredFile: Equatable, Sendable {
        package var bytes: Int64
        /// 64 hexadecimal digits.
        package var sha256: String

        package init(bytes: Int64, sha256: String) {
            self.bytes = bytes
            self.sha256 = sha256
        }
    }

    /// Where a timeline has branched off another one.
    package struct Branch: Equatable, Sendable {
        package var parent: UInt64
        package var revision: Int64

        package init(parent: UInt64, revision: Int64) { (self.parent, self.revision) = (parent, revision) }
    }

    package var name: BackupName
    /// The time of the copy, which the name has only to the second.
    package var taken: BackupTimestamp
    /// The other members could not confirm the clock that `taken` is from.
    package var isClockUnconfirmed = false
    /// The cluster's UID; empty in a backup of release 0.1.
    package var uid = ""
    /// Nil if the timeline began with an empty cluster or a snapshot file.
    package var branch: Branch?
    package var timelineStarted: BackupTimestamp?
    package var hasCAKeys = false
    /// Whether users and roles are in the change stream too, which they are not with the etcd engine.
    package var streamsAccessControl = false
    /// The state of the store when it was copied.
    package var facts: SnapshotSummary
    /// The size and digest of the encrypted file (`stored`), and of the snapshot inside it, including its trailing digest.
    package var stored: StoredFile
    package var snapshot: StoredFile
    package var operatorBundle: StoredFile?
    /// The public keys to which it is encrypted: `age1...`. Empty if it is not encrypted.
    package var recipients: [String]
    /// The host whose member was copied, and the versions of the software involved.
    package var host: String
    package var serverVersion: String
    package var coveyVersion: String
    /// The names of the voters that had the same hash at that revision.
    package var verifiedBy: [String]
    /// The digest of the inventory in effect.
    package var inventoryDigest: String
    package var inventoryGeneration: Int64
    package var state: State

    package var isEncrypted: Bool { !recipients.isEmpty }
    package var snapshotName: String { name.snapshot(isEncrypted: isEncrypted) }
    package var operatorName: String { name.operatorBundle(isEncrypted: isEncrypted) }

    package init(
        _ name: BackupName, _ facts: SnapshotSummary, stored: StoredFile, snapshot: StoredFile, recipients: [String], host: String
    ) {
        (self.name, taken) = (name, name.taken)
        self.facts = facts
        self.stored = stored
        self.snapshot = snapshot
        self.recipients = recipients
        self.host = host
        (serverVersion, coveyVersion, verifiedBy) = ("", "", [])
        (inventoryDigest, inventoryGeneration) = ("", 0)
        state = .taken
    }
}

/// What a snapshot contains, counted while reading it.
package struct SnapshotSummary: Equatable, Sendable {
    package var revision: Int64
    /// The last Raft entry that it includes; 0 if that is unknown.
    package var index: UInt64 = 0
    package var term: UInt64 = 0
    /// The history before this revision was compacted.
    package var compactRevision: Int64
    /// The hash that HashKV returns at that revision on every member; nil until it is computed.
    package var hashKV: UInt32?
    /// The revision of `hashKV` and `keys` if it is an earlier one, because the members were hashed during the copy.
    package var hashRevision: Int64?
    /// The number of existing keys, and of all records in their history.
    package var keys: Int64
    package var records: Int64
    package var leases: Int64
    package var usesAuth: Bool
    package var authRevision: Int64
    /// The alarms that were active when the backup was taken: `NOSPACE`, `CORRUPT`.
    package var alarms: [String]

    package init(revision: Int64, compactRevision: Int64) {
        self.revision = revision
        self.compactRevision = compactRevision
        (keys, records, leases, usesAuth, authRevision, alarms) = (0, 0, 0, false, 0, [])
    }
}

// MARK: JSON

extension BackupManifest {
    package static let schemaVersion: Int64 = 2
    /// The maximum size of a manifest.
    package static let bytesMax = 1 << 20

    /// Why a manifest cannot be used.
    package struct ParseError: Error, Equatable, CustomStringConvertible { package var description: String }

    package var json: JSONValue {
        var members: [JSONValue.Member] = [
            .init("schemaVersion", .number(Self.schemaVersion)), .init("kind", .string("covey-backup")),
            .init("cluster", .string(name.timeline.cluster)), .init("clusterID", .string(ClusterIDText.text(name.timeline.id))),
            .init("uid", .string(uid)), .init("state", .string(state.label)),
        ]
        if let timelineStarted { members.append(.init("timelineStartedAt", .string("\(timelineStarted)"))) }
        if let branch {
            members += [.init("parentID", .string(ClusterIDText.text(branch.parent))), .init("branchRevision", .number(branch.revision))]
        }
        if case .verified(let at) = state { members.append(.init("verifiedAt", .string("\(at)"))) }
        if case .suspect(let why) = state { members.append(.init("suspectBecause", .string(why))) }
        if let revision = facts.hashRevision { members.append(.init("hashRevision", .number(revision))) }
        members += [
            .init("takenAt", .string("\(taken)")), .init("revision", .number(facts.revision)), .init("index", .number(facts.index)),
            .init("term", .number(facts.term)),
            .init("compactRevision", .number(facts.compactRevision)), .init("hashKV", facts.hashKV.map { .number($0) } ?? .null),
            .init("keys", .number(facts.keys)), .init("records", .number(facts.records)), .init("leases", .number(facts.leases)),
            .init("auth", .bool(facts.usesAuth)), .init("authRevision", .number(facts.authRevision)),
            .init("alarms", .array(facts.alarms.map { .string($0) })), .init("verifiedBy", .array(verifiedBy.map { .string($0) })),
            .init("recipients", .array(recipients.map { .string($0) })), .init("stored", stored.json), .init("snapshot", snapshot.json),
        ]
        if let operatorBundle { members.append(.init("operatorBundle", operatorBundle.json)) }
        members += [
            .init("host", .string(host)), .init("serverVersion", .string(serverVersion)), .init("coveyVersion", .string(coveyVersion)),
            .init("inventoryDigest", .string(inventoryDigest)), .init("inventoryGeneration", .number(inventoryGeneration)),
            .init("hasCAKeys", .bool(hasCAKeys)), .init("streamsAccessControl", .bool(streamsAccessControl)),
            .init("isClockUnconfirmed", .bool(isClockUnconfirmed)),
        ]
        return .object(members)
    }

    /// Reads the file with this name. Its content must agree with the name.
    package init(_ json: JSONValue, of name: BackupName) throws(ParseError) {
        func bad(_ field: String) -> ParseError { ParseError(description: "\(name.manifest): \(field) is missing or invalid") }
        func number(_ field: String) throws(ParseError) -> Int64 {
            guard let value = json[field]?.int64, value >= 0 else { throw bad(field) }
            return value
        }
        func texts(_ field: String) throws(ParseError) -> [String] {
            guard let values = json[field]?.array else { throw bad(field) }
            return values.compactMap(\.string)
        }
        guard let version = json["schemaVersion"]?.int64, json["kind"]?.string == "covey-backup" else { throw bad("schemaVersion") }
        guard version <= Self.schemaVersion else {
            throw ParseError(
                description: "\(name.manifest) was written by a newer version of Covey (schema \(version)); upgrade Covey to read it")
        }
        guard json["cluster"]?.string == name.timeline.cluster, json["clusterID"]?.string == ClusterIDText.text(name.timeline.id),
            let taken = json["takenAt"]?.string.flatMap(BackupTimestamp.parse), taken.seconds == name.taken.seconds,
            json["revision"]?.int64 == name.revision
        else { throw ParseError(description: "\(name.manifest) is the manifest of another backup") }
        var facts = SnapshotSummary(revision: name.revision, compactRevision: try number("compactRevision"))
        facts.hashKV = json["hashKV"]?.uint64.flatMap { UInt32(exactly: $0) }
        facts.hashRevision = json["hashRevision"]?.int64
        (facts.keys, facts.records, facts.leases) = (try number("keys"), try number("records"), try number("leases"))
        (facts.usesAuth, facts.authRevision) = (json["auth"]?.bool ?? false, try number("authRevision"))
        (facts.alarms, facts.index, facts.term) = (try texts("alarms"), json["index"]?.uint64 ?? 0, json["term"]?.uint64 ?? 0)
        guard let stored = StoredFile(json["stored"]) else { throw bad("stored") }
        guard let snapshot = StoredFile(json["snapshot"]) else { throw bad("snapshot") }
        self.init(name, facts, stored: stored, snapshot: snapshot, recipients: try texts("recipients"), host: json["host"]?.string ?? "")
        (self.taken, uid) = (taken, json["uid"]?.string ?? "")
        timelineStarted = json["timelineStartedAt"]?.string.flatMap(BackupTimestamp.parse)
        if let parent = json["parentID"]?.string.flatMap({ ClusterIDText.id($0) }) {
            branch = Branch(parent: parent, revision: try number("branchRevision"))
        }
        (hasCAKeys, streamsAccessControl) = (json["hasCAKeys"]?.bool == true, json["streamsAccessControl"]?.bool == true)
        isClockUnconfirmed = json["isClockUnconfirmed"]?.bool == true
        operatorBundle = StoredFile(json["operatorBundle"])
        serverVersion = json["serverVersion"]?.string ?? ""
        coveyVersion = json["coveyVersion"]?.string ?? ""
        verifiedBy = try texts("verifiedBy")
        inventoryDigest = json["inventoryDigest"]?.string ?? ""
        inventoryGeneration = try number("inventoryGeneration")
        switch json["state"]?.string {
        case "taken": state = .taken
        case "verified":
            guard let at = json["verifiedAt"]?.string.flatMap(BackupTimestamp.parse) else { throw bad("verifiedAt") }
            state = .verified(at)
        case "suspect": state = .suspect(json["suspectBecause"]?.string ?? "")
        default: throw bad("state")
        }
    }
}

extension BackupManifest.StoredFile {
    var json: JSONValue { .object([.init("bytes", .number(bytes)), .init("sha256", .string(sha256))]) }

    init?(_ json: JSONValue?) {
        guard let bytes = json?["bytes"]?.int64, bytes >= 0, let digest = json?["sha256"]?.string,
            Hexadecimal.decode(digest)?.count == 32
        else { return nil }
        self.init(bytes: bytes, sha256: digest)
    }
}
