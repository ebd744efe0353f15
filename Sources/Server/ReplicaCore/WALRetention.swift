// Decides when old WAL segments can be deleted. Periodically a `.snap` file records the membership at an entry that the store already has,
// and a snapshot record in the WAL refers to that file. Segments that only earlier files needed can then be deleted.
//
//     a batch goes to the store     the membership at its last entry is captured        describe
//     the batch is committed        the .snap file is written                           take
//     the file is durable           its snapshot record is appended to the WAL          mark
//     the record is durable         replay starts there, old segments are deleted       synced, keep
//
// After a restart, replay begins at the newest recorded file, so the store must never be behind that point. Writes continue throughout; no
// step waits for the member to be idle.

import Formats
import Primitives
import Raft

package struct WALRetention {
    private enum Stage {
        case idle
        case described(SnapFile)
        case beingWritten
        /// The snapshot record was appended to the WAL, but may not be durable. The first sync after this ticket makes it durable.
        case marked(WALSnapshotRecord, after: WriteTicket)
    }

    private let interval: LogIndex
    private let bytesMost: Int
    private let filesKept: Int
    /// The WAL's byte count at the time of the last `.snap` file.
    private var bytesBefore = 0
    private var stage = Stage.idle
    package private(set) var lastIndex: LogIndex
    /// The indexes of the files that are kept, oldest first.
    private var indexes: [LogIndex]

    /// A file is due after `interval` entries or `bytesMost` bytes of WAL, because a restart replays everything after the last one.
    package init(every interval: LogIndex, bytesMost: Int = .max, filesKept: Int, lastIndex: LogIndex, indexes: [LogIndex]) {
        self.interval = interval
        self.bytesMost = bytesMost
        self.filesKept = filesKept
        self.lastIndex = lastIndex
        self.indexes = indexes
    }

    /// Whether a new .snap file is due.
    /// - Parameters:
    ///   - bytes: the size of the WAL after the .snap file that this member loaded at startup.
    ///   - needed: a log index that a .snap file must include soon, even before the usual interval is reached; 0 for none.
    package func isDue(at index: LogIndex, bytes: Int = 0, needed: LogIndex = 0) -> Bool {
        guard case .idle = stage, index > lastIndex else { return false }
        return index > lastIndex + interval || bytes - bytesBefore > bytesMost || needed > lastIndex && index >= needed
    }

    /// Captures the snapshot that will describe the store once the batch being submitted is committed.
    package mutating func capture(_ file: SnapFile, bytes: Int = 0) {
        stage = .described(file)
        bytesBefore = bytes
    }

    /// Returns the file to write now that the store has everything up to `index`.
    package mutating func takeFileToWrite(storedThrough index: LogIndex) -> SnapFile? {
        guard case .described(let file) = stage, file.index <= index else { return nil }
        stage = .beingWritten
        return file
    }

    /// Returns the snapshot record to append once a file is durable. Nil if a snapshot from another member has made the file obsolete.
    package mutating func mark(_ file: SnapFile, after ticket: WriteTicket) -> WALSnapshotRecord? {
        stage = .idle
        guard file.index > lastIndex else { return nil }
        let snapshot = WALSnapshotRecord(index: file.index, term: file.term, confState: file.confState)
        stage = .marked(snapshot, after: ticket)
        return snapshot
    }

    /// Called when the WAL was synced up to `ticket`. Returns the snapshot record that is now durable, which must be passed to `keep`.
    package mutating func synced(_ ticket: WriteTicket) -> WALSnapshotRecord? {
        guard case .marked(let snapshot, let before) = stage, ticket > before else { return nil }
        stage = .idle
        return snapshot
    }

    /// Called when a file's snapshot record is durable. Returns the index up to which the WAL can be released. The entries after the
    /// previous file are kept, because the newest file may turn out to be damaged.
    package mutating func keep(_ snapshot: WALSnapshotRecord) -> LogIndex? {
        lastIndex = max(lastIndex, snapshot.index)
        indexes.append(snapshot.index)
        indexes = Array(indexes.suffix(filesKept))
        return indexes.count > 1 ? indexes[indexes.count - 2] : nil
    }
}
