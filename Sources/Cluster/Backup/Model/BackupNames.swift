// The names of files in a backup target. They sort by revision, and can be listed without a decryption key:
//
//     main/4f1c9a0b7d2e6c35/full/0000000000000918204-20261218T140000Z.snapshot.zst.age     a full backup, encrypted
//     main/4f1c9a0b7d2e6c35/full/0000000000000918204-20261218T140000Z.operator.zst.age     inventory, ledger and CAs
//     main/4f1c9a0b7d2e6c35/full/0000000000000918204-20261218T140000Z.json                 its manifest, written last
//     main/4f1c9a0b7d2e6c35/full/0000000000000918204-20261218T140000Z.pin                  keeps it from being pruned
//     main/4f1c9a0b7d2e6c35/changes/0000000000000918205-0000000000000918777-20261218T140005Z-9c41e07b-0-0-931552.changes
//     main/4f1c9a0b7d2e6c35/changes/known.json                                              heartbeat of an idle cluster
//     main/4f1c9a0b7d2e6c35/record.json                                                     the newest cluster record
//     main/4f1c9a0b7d2e6c35/rolled-back                                                     the cluster has left this history
//     main/cas-UID.age                                                                      rotated CAs, for older recovery kits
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
    /// The beginning of the ID, as tables show it.
    package var short: String { String(ClusterIDText.text(id).prefix(8)) }
    package var heartbeatPath: String { directory + "changes/known.json" }
    package var rollbackMarkerPath: String { directory + "rolled-back" }
    package var recordPath: String { directory + "record.json" }
    package var description: String { "\(cluster) \(ClusterIDText.text(id))" }

    package static func < (a: BackupTimeline, b: BackupTimeline) -> Bool { (a.cluster, a.id) < (b.cluster, b.id) }
}

package enum ClusterIDText {
    package static func text(_ id: UInt64) -> String {
        let digits = String(id, radix: 16)
        return String(repeating: "0", count: 16 - digits.count) + digits
    }

    package static func id(_ text: some StringProtocol) -> UInt64? { text.utf8.count == 16 ? UInt64(text, radix: 16) : nil }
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
    package var pin: String { description + ".pin" }
    package func snapshot(isEncrypted: Bool) -> String { description + ".snapshot.zst" + (isEncrypted ? ".age" : "") }
    /// The file with everything besides the data that is needed to rebuild the cluster.
    package func operatorBundle(isEncrypted: Bool) -> String { description + ".operator.zst" + (isEncrypted ? ".age" : "") }

    package static func < (a: BackupName, b: BackupName) -> Bool {
        (a.timeline, a.revision, a.taken) < (b.timeline, b.revision, b.taken)
    }
}

/// The name of a file with changes. It holds all revisions from `first` to `last`, and none if only leases, users or roles changed.
package struct ChangeFileName: Hashable, Sendable, CustomStringConvertible {
    package enum Format: Hashable, Sendable {
        /// Signed segments of one run, with these sequence numbers.
        case signed(run: String, ClosedRange<Int64>)
        /// Release 0.1 wrote one segment without a header.
        case unsigned(isEncrypted: Bool)
    }

    package var timeline: BackupTimeline
    package var first: Int64
    package var last: Int64
    /// The time up to which this file and its predecessors contain every change, rounded down to a second.
    package var complete: BackupTimestamp
    /// The Raft index of the last segment; 0 if that is unknown.
    package var index: UInt64
    package var format: Format

    package init(_ timeline: BackupTimeline, first: Int64, last: Int64, complete: BackupTimestamp, index: UInt64 = 0, _ format: Format) {
        self.index = index
        (self.timeline, self.first, self.last, self.format) = (timeline, first, last, format)
        self.complete = BackupTimestamp(seconds: complete.seconds)
    }

    /// An unsigned file is a run of its own.
    package var run: String { if case .signed(let run, _) = format { run } else { description } }
    package var sequence: ClosedRange<Int64> { if case .signed(_, let numbers) = format { numbers } else { 0...0 } }

    /// Whether this file has all segments of `part`, and more.
    package func isMerged(from part: ChangeFileName) -> Bool {
        timeline == part.timeline && run == part.run && sequence != part.sequence && sequence.contains(part.sequence)
    }

    package var description: String {
        let stem = "\(timeline.directory)changes/\(RevisionText.padded(first))-\(RevisionText.padded(last))-\(complete.compact)"
        return switch format {
        case .signed(let run, let numbers): "\(stem)-\(run)-\(numbers.lowerBound)-\(numbers.upperBound)-\(index).changes"
        case .unsigned(let isEncrypted): stem + ".zst" + (isEncrypted ? ".age" : "")
        }
    }

    fileprivate init?(_ timeline: BackupTimeline, _ stem: [Substring], _ suffix: Substring) {
        guard stem.count >= 3, let first = RevisionText.revision(stem[0]), let last = RevisionText.revision(stem[1]), first - 1 <= last,
            let complete = BackupTimestamp.parse(compact: stem[2])
        else { return nil }
        if stem.count == 3, suffix == ".zst" || suffix == ".zst.age" {
            self.init(timeline, first: first, last: last, complete: complete, .unsigned(isEncrypted: suffix == ".zst.age"))
        } else if stem.count == 7, suffix == ".changes", Hexadecimal.decode(String(stem[3])) != nil, let low = UInt32(stem[4]),
            let high = UInt32(stem[5]), low <= high, let index = UInt64(stem[6])
        {
            let format = Format.signed(run: String(stem[3]), Int64(low)...Int64(high))
            self.init(timeline, first: first, last: last, complete: complete, index: index, format)
        } else {
            return nil
        }
    }
}

enum RevisionText {
    /// Pads to the length of the largest revision, so that names sort by revision.
    static func padded(_ revision: Int64) -> String { CivilTime.padded(Int(revision), 19) }

    static func revision(_ text: some StringProtocol) -> Int64? {
        text.utf8.count == 19 && text.utf8.allSatisfy { (0x30...0x39).contains($0) } ? Int64(text).flatMap { $0 < 1 << 62 ? $0 : nil } : nil
    }
}

/// The kind of file in a backup target, parsed from its name.
package enum BackupObjectName: Equatable, Sendable {
    case manifest(BackupName)
    case snapshot(BackupName, isEncrypted: Bool)
    case operatorBundle(BackupName, isEncrypted: Bool)
    case pin(BackupName)
    case changes(ChangeFileName)
    case heartbeat(BackupTimeline)
    case record(BackupTimeline)
    case rollbackMarker(BackupTimeline)

    /// This file belongs to no timeline, and is never pruned.
    package static func sharedCAs(of cluster: String, uid: String) -> String { "\(cluster)/cas-\(uid).age" }

    /// Nil if the file is no part of a backup; such files are left alone.
    package init?(_ name: String) {
        let parts = name.split(separator: "/", omittingEmptySubsequences: false)
        guard parts.count >= 3, !parts[0].isEmpty, let id = ClusterIDText.id(parts[1]) else { return nil }
        let timeline = BackupTimeline(cluster: String(parts[0]), id: id)
        let fixed: [String: Self] = [
            "changes/known.json": .heartbeat(timeline), "record.json": .record(timeline), "rolled-back": .rollbackMarker(timeline),
        ]
        if let file = fixed[parts[2...].joined(separator: "/")] {
            self = file
            return
        }
        guard parts.count == 4 else { return nil }
        let dot = parts[3].firstIndex(of: ".") ?? parts[3].endIndex
        let (stem, suffix) = (parts[3][..<dot].split(separator: "-"), parts[3][dot...])
        if parts[2] == "changes", let file = ChangeFileName(timeline, stem, suffix) {
            self = .changes(file)
            return
        }
        guard parts[2] == "full", stem.count == 2, let revision = RevisionText.revision(stem[0]),
            let moment = BackupTimestamp.parse(compact: stem[1])
        else { return nil }
        let backup = BackupName(timeline, revision: revision, taken: moment)
        switch suffix {
        case ".json": self = .manifest(backup)
        case ".pin": self = .pin(backup)
        case ".snapshot.zst": self = .snapshot(backup, isEncrypted: false)
        case ".snapshot.zst.age": self = .snapshot(backup, isEncrypted: true)
        case ".operator.zst": self = .operatorBundle(backup, isEncrypted: false)
        case ".operator.zst.age": self = .operatorBundle(backup, isEncrypted: true)
        default: return nil
        }
    }
}
