// Decides when old log segments can be deleted. From time to time a file records the membership at an entry that the store already
// has. A mark in the log names that file. Everything that only earlier files needed can then be deleted.
//
//     a batch goes to the store     who the members are at its end is written down      describe
//     the store has the batch       the file is written                                 take
//     the file is on the disk       its mark goes into the log                          mark
//     the mark is on the disk       the log is read from there on, old segments go      synced, keep
//
// After a restart the log begins at the newest marked file, so the store must never be behind that point. Writing goes on all the
// while; nothing here waits for a quiet moment.

import Formats
import Primitives
import Raft

package struct LogMarks {
    private enum Stage {
        case idle
        case described(SnapFile)
        case beingWritten
        /// The mark was written to the log, but may only be in memory. The first sync after this ticket brings it to the disk.
        case marked(LogSnapshot, after: WriteTicket)
    }

    private let interval: LogIndex
    private let bytesMost: Int
    private let filesKept: Int
    /// The size of the log at the last file.
    private var bytesBefore = 0
    private var stage = Stage.idle
    package private(set) var lastIndex: LogIndex
    /// The indexes of the files that are kept, oldest first.
    private var indexes: [LogIndex]

    /// A file is due after `interval` entries or `bytesMost` bytes of log, because a start reads all that follows the last one.
    package init(every interval: LogIndex, bytesMost: Int = .max, filesKept: Int, lastIndex: LogIndex, indexes: [LogIndex]) {
        self.interval = interval
        self.bytesMost = bytesMost
        self.filesKept = filesKept
        self.lastIndex = lastIndex
        self.indexes = indexes
    }

    /// - Parameters:
    ///   - bytes: the size of everything in the log behind the file with which this member was started.
    ///   - needed: an entry that must be covered soon, however few entries there were since the last file; 0 for none.
    package func isDue(at index: LogIndex, bytes: Int = 0, needed: LogIndex = 0) -> Bool {
        guard case .idle = stage, index > lastIndex else { return false }
        return index > lastIndex + interval || bytes - bytesBefore > bytesMost || needed > lastIndex && index >= needed
    }

    /// Describes the store as it will be once it has the batch that is submitted now.
    package mutating func describe(_ file: SnapFile, bytes: Int = 0) {
        stage = .described(file)
        bytesBefore = bytes
    }

    /// Returns the file to write now that the store has everything up to `index`.
    package mutating func take(storedThrough index: LogIndex) -> SnapFile? {
        guard case .described(let file) = stage, file.index <= index else { return nil }
        stage = .beingWritten
        return file
    }

    /// Returns the mark to write to the log once a file is on the disk. Nil when another member's snapshot has made the file
    /// useless.
    package mutating func mark(_ file: SnapFile, after ticket: WriteTicket) -> LogSnapshot? {
        stage = .idle
        guard file.index > lastIndex else { return nil }
        let snapshot = LogSnapshot(index: file.index, term: file.term, confState: file.confState)
        stage = .marked(snapshot, after: ticket)
        return snapshot
    }

    /// Called when the log was synced up to `ticket`. Returns the mark that is on the disk now, which must be passed to `keep`.
    package mutating func synced(_ ticket: WriteTicket) -> LogSnapshot? {
        guard case .marked(let snapshot, let before) = stage, ticket > before else { return nil }
        stage = .idle
        return snapshot
    }

    /// Called when the mark of a file is on the disk. Returns up to which entry the log can be shortened. The entries after the
    /// file before are kept, because the newest file may turn out to be damaged.
    package mutating func keep(_ snapshot: LogSnapshot) -> LogIndex? {
        lastIndex = max(lastIndex, snapshot.index)
        indexes.append(snapshot.index)
        indexes = Array(indexes.suffix(filesKept))
        return indexes.count > 1 ? indexes[indexes.count - 2] : nil
    }
}
