// The names of files in a backup target. They sort by revision, and can be listed without a decryption key:
//
//     main/4f1c9a0b7d2e6c35/full/0000000000000918204-20261218T140000Z.snapshot.zst.age     a full backup, encrypted
//     main/4f1c9a0b7d2e6c35/full/0000000000000918204-20261218T140000Z.operator.zst.age     inventory, ledger and CAs
//     main/4f1c9a0b7d2e6c35/full/0000000000000918204-20261218T140000Z.json                 its manifest, written last
//     main/4f1c9a0b7d2e6c35/changes/0000000000000918205-0000000000000918777-20261218T140005Z.zst.age
//     main/4f1c9a0b7d2e6c35/changes/known.json                                              heartbeat of an idle cluster
//
// The second path component is the cluster ID. Each bootstrap and each restore generates a new ID, so revisions of different timelines are
// never mixed.

import Primitives

/// One timeline of a cluster: the cluster's name, and the id it was created with.
package struct BackupTimeline: Hashable, Sendable, Comparable, CustomStringConvertible {
    package var cluster: String
    package var id: UInt64

    package init(cluster: String, id: UInt64) {
        self.cluster = cluster
        self.id = id
    }

    package var directory: String { "\(cluster)/\(ClusterIDText.text(id))/" }
    package var heartbeatPath: String { directory + "changes/known.json" }
    package var description: String { "\(cluster) \(ClusterIDText.text(id))" }

    package static func < (a: BackupTimeline, b: BackupTimeline) -> Bool { (a.cluster, a.id) < (b.cluster, b.id) }
}

package enum ClusterIDText {
    package static func text(_ id: UInt64) -> String {
        let digits = String(id, radix: 16)
        return String(repeating: "0", count: 16 - digits.count) + digits
    }

    static func id(_ text: some StringProtocol) -> UInt64? { text.utf8.count == 16 ? UInt64(text, radix: 16) : nil }
}

/// The name of a full backup. All files of the backup begin with it.
package struct BackupName: Hashable, Sendable, Comparable, CustomStringConvertible {
    package var timeline: BackupTimeline
    package var revision: Int64
    /// The time of the backup, rounded down to a second.
    package var taken: BackupTimestamp

    package init(_ timeline: BackupTimeline, revision: Int64, taken: BackupTimestamp) {
        self.timeline = timeline
        self.revision = revision
        self.taken = BackupTimestamp(seconds: taken.seconds)
    }

    /// The short form that people see and type: `918204-20261218T140000Z`.
    package var short: String { "\(revision)-\(taken.compact)" }
    package var description: String { "\(timeline.directory)full/\(RevisionText.padded(revision))-\(taken.compact)" }

    package var manifest: String { description + ".json" }
    package func snapshot(isEncrypted: Bool) -> String { description + ".snapshot.zst" + (isEncrypted ? ".age" : "") }
    /// The file with everything besides the data that is needed to rebuild the cluster.
    package func operatorBundle(isEncrypted: Bool) -> String { description + ".operator.zst" + (isEncrypted ? ".age" : "") }

    package static func < (a: BackupName, b: BackupName) -> Bool {
        (a.timeline, a.revision, a.taken) < (b.timeline, b.revision, b.taken)
    }
}

/// The name of a file with changes. It holds all revisions from `first` to `last`.
package struct ChangeSegmentName: Hashable, Sendable, Comparable, CustomStringConvertible {
    package var timeline: BackupTimeline
    package var first: Int64
    package var last: Int64
    /// The time up to which this segment and its predecessors contain every change.
    package var complete: BackupTimestamp
    package var isEncrypted: Bool

    package init(_ timeline: BackupTimeline, _ revisions: ClosedRange<Int64>, complete: BackupTimestamp, isEncrypted: Bool) {
        self.timeline = timeline
        first = revisions.lowerBound
        last = revisions.upperBound
        self.complete = BackupTimestamp(seconds: complete.seconds)
        self.isEncrypted = isEncrypted
    }

    package var description: String {
        let revisions = "\(RevisionText.padded(first))-\(RevisionText.padded(last))"
        return "\(timeline.directory)changes/\(revisions)-\(complete.compact).zst" + (isEncrypted ? ".age" : "")
    }

    package static func < (a: ChangeSegmentName, b: ChangeSegmentName) -> Bool {
        (a.timeline, a.first, a.last, a.complete) < (b.timeline, b.first, b.last, b.complete)
    }
}

enum RevisionText {
    /// Pads to the length of the largest revision, so that names sort by revision.
    static func padded(_ revision: Int64) -> String { CivilTime.padded(Int(revision), 19) }

    static func revision(_ text: some StringProtocol) -> Int64? {
        text.utf8.count == 19 && text.utf8.allSatisfy { (0x30...0x39).contains($0) } ? Int64(text) : nil
    }
}

/// The kind of file in a backup target, parsed from its name.
package enum BackupObjectName: Equatable, Sendable {
    case manifest(BackupName)
    case snapshot(BackupName, isEncrypted: Bool)
    case operatorBundle(BackupName, isEncrypted: Bool)
    case changes(ChangeSegmentName)
    case heartbeat(BackupTimeline)

    /// Nil if Covey did not write the file; such files are left alone.
    package init?(_ name: String) {
        let parts = name.split(separator: "/", omittingEmptySubsequences: false)
        guard parts.count == 4, !parts[0].isEmpty, let id = ClusterIDText.id(parts[1]) else { return nil }
        let timeline = BackupTimeline(cluster: String(parts[0]), id: id)
        if parts[2] == "changes" && parts[3] == "known.json" {
            self = .heartbeat(timeline)
            return
        }
        let dot = parts[3].firstIndex(of: ".") ?? parts[3].endIndex
        let (stem, suffix) = (parts[3][..<dot].split(separator: "-"), parts[3][dot...])
        guard let last = stem.last, let moment = BackupTimestamp.parse(compact: last) else { return nil }
        let revisions = stem.dropLast().compactMap { RevisionText.revision($0) }
        guard revisions.count == stem.count - 1 else { return nil }
        switch parts[2] {
        case "full":
            guard revisions.count == 1 else { return nil }
            let backup = BackupName(timeline, revision: revisions[0], taken: moment)
            switch suffix {
            case ".json": self = .manifest(backup)
            case ".snapshot.zst": self = .snapshot(backup, isEncrypted: false)
            case ".snapshot.zst.age": self = .snapshot(backup, isEncrypted: true)
            case ".operator.zst": self = .operatorBundle(backup, isEncrypted: false)
            case ".operator.zst.age": self = .operatorBundle(backup, isEncrypted: true)
            default: return nil
            }
        case "changes":
            guard revisions.count == 2, revisions[0] <= revisions[1], suffix == ".zst" || suffix == ".zst.age" else { return nil }
            self = .changes(ChangeSegmentName(timeline, revisions[0]...revisions[1], complete: moment, isEncrypted: suffix == ".zst.age"))
        default: return nil
        }
    }
}
