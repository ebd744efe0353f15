// Operations on the segment files of a WAL directory: listing them, selecting and replaying them, and truncating a torn last write.

import Formats
import Glibc
import Linux
import Primitives

/// What was found in a log when it was opened.
package struct RecoveredLog: Sendable {
    package var identity: WALMemberIdentity
    /// The last hard state; nil when there is none.
    package var state: WALHardState?
    /// The entries after the snapshot from which the log was opened.
    package var entries: [WALEntry]
    /// The snapshot records in the segments that were read, oldest first.
    package var snapshots: [WALSnapshotRecord]
    /// Set if a torn last write was truncated. The caller should log it.
    package var repair: TornWriteRepair?
}

package struct TornWriteRepair: Equatable, Sendable, CustomStringConvertible {
    package var file: String
    package var keptBytes: Int
    /// The path of a backup copy of the segment from before it was truncated.
    package var copy: String

    package var description: String {
        "\(file): removed an incomplete write left by a crash; \(keptBytes) bytes are kept, and the original file is saved as \(copy)"
    }
}

enum LogSegments {
    /// All segments, oldest first.
    static func list(_ directory: String) throws(LogError) -> [WALSegmentName] {
        let names = try disk { () throws(SystemError) in try FileSystem.names(in: directory) }
        return names.compactMap { WALSegmentName($0) }.sorted()
    }

    /// The segments that are needed to replay from an index: the newest one that begins at or before it, and all later ones.
    static func select(_ all: [WALSegmentName], from index: LogIndex, in directory: String) throws(LogError)
        -> [WALSegmentName]
    {
        guard !all.isEmpty else { throw .missing(directory) }
        guard let first = all.lastIndex(where: { $0.firstIndex <= index }) else {
            throw .damage(LogDamage(.gap(after: index, found: all[0].firstIndex), file: directory, offset: 0))
        }
        // Earlier segments may have gaps, if removing one of them has failed.
        for (a, b) in zip(all[first...], all[(first + 1)...]) where b.sequence != a.sequence + 1 {
            throw .damage(LogDamage(.missingSegment(sequence: a.sequence + 1), file: directory, offset: 0))
        }
        return Array(all[first...])
    }

    /// Reads the segments without changing anything.
    static func replay(
        _ names: [WALSegmentName], in directory: String, from snapshot: WALSnapshotRecord
    ) throws(LogError) -> WALReplay {
        var replay = WALReplay(from: snapshot)
        for name in names {
            let path = directory + "/" + name.description
            let file = try disk { () throws(SystemError) in try DiskFile(opening: path, O_RDONLY) }
            let count = try disk { () throws(SystemError) in try file.size() }
            replay.begin(path, count: count, isLast: name == names.last)
            while let wanted = try reading({ () throws(LogDamage) in try replay.advance() }) {
                replay.supply(try disk { () throws(SystemError) in try file.read(wanted) })
            }
        }
        do { try replay.finish() } catch { throw .damage(error) }
        return replay
    }

    /// Whether the log still has its beginning, and that is a restore's: a snapshot before any normal entry. The restored keys are then in
    /// no entry. Also true if the beginning is damaged.
    static func beginsWithRestore(_ first: WALSegmentName, in directory: String) throws(LogError) -> Bool {
        guard first.firstIndex == 0 else { return false }
        let path = directory + "/" + first.description
        let head = try disk { () throws(SystemError) in
            let file = try DiskFile(opening: path, O_RDONLY)
            return try file.read(0..<min(try file.size(), 1 << 16))
        }
        var reader = WALSegmentReader(head, file: path, isLast: true, continuing: nil)
        do throws(LogDamage) {
            while let record = try reader.next() {
                if record.kind == .entry, try reader.entry(record).kind == 0 { return false }
                if record.kind == .snapshot, case let snapshot = try reader.snapshot(record), snapshot.index > 0 {
                    // Elections begin with term 2, so a later snapshot came from a leader.
                    return snapshot.term == 1
                }
            }
        } catch { return true }
        return false
    }

    /// Cuts an incomplete write off the last segment, after copying the file.
    static func repair(_ path: String, keep: Int) throws(LogError) -> TornWriteRepair {
        let copy = path + ".broken"
        try disk { () throws(SystemError) in
            let bytes = try FileSystem.read(path, bytesMax: .max)
            try FileSystem.replace(copy, with: bytes, .logRepair)
            let file = try DiskFile(opening: path, O_RDWR)
            try file.truncate(to: keep)
            try file.syncData()
        }
        return TornWriteRepair(file: path, keptBytes: keep, copy: copy)
    }
}
