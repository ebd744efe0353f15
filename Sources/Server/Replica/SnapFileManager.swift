// Writes the `.snap` files of a member, and deletes the log segments that are no longer needed. `WALRetention` decides when and in
// which order.

import Formats
import Primitives
import Raft
import ReplicaCore
import WAL

final class SnapFileManager {
    typealias SaveDurations = (encoding: UInt64, writing: UInt64)

    private let log: DiskLog
    private let directory: SnapDirectory
    private var marks: WALRetention
    /// The size of the entries that were in the WAL at startup.
    private let bytesRead: Int

    /// A `.snap` file is also written after this many WAL bytes, because startup replays everything after it and entries may be large.
    private static let bytesMost = 32 << 20

    init(
        _ log: DiskLog, _ directory: SnapDirectory, every interval: LogIndex, lastIndex: LogIndex, indexes: [LogIndex], bytesRead: Int
    ) {
        self.log = log
        self.directory = directory
        self.bytesRead = bytesRead
        marks = WALRetention(
            every: interval, bytesMost: SnapFileManager.bytesMost, filesKept: SnapDirectory.keptFiles, lastIndex: lastIndex,
            indexes: indexes)
    }

    private var bytes: Int { bytesRead + log.writtenBytes }

    var lastIndex: LogIndex { marks.lastIndex }

    func isDue(at index: LogIndex, needed: LogIndex) -> Bool { marks.isDue(at: index, bytes: bytes, needed: needed) }

    /// Captures the `.snap` file to write once the batch that is being submitted has been committed.
    func describe(_ file: SnapFile) { marks.capture(file, bytes: bytes) }

    /// Returns the file to write now that the store has everything up to `index`.
    func take(storedThrough index: LogIndex) -> SnapFile? { marks.takeFileToWrite(storedThrough: index) }

    /// Writes the WAL snapshot record for a `.snap` file that is on disk. Returns false if the file is obsolete.
    func mark(_ file: SnapFile, after ticket: WriteTicket) -> Bool {
        guard let mark = marks.mark(file, after: ticket) else { return false }
        log.append(mark)
        return true
    }

    /// Called when the log has been synced up to `ticket`.
    func synced(_ ticket: WriteTicket, keepingSegments: Bool) throws(LogError) {
        if let mark = marks.synced(ticket) { try marked(mark, keepingSegments: keepingSegments) }
    }

    /// Called when the WAL snapshot record of a `.snap` file is durable.
    func marked(_ mark: WALSnapshotRecord, keepingSegments: Bool) throws(LogError) {
        try directory.purge()
        if let index = marks.keep(mark), !keepingSegments { log.release(upTo: index) }
    }
}
