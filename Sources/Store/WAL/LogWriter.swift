// Writes the log to the disk. DiskLog holds it in a mutex, so that only one thread at a time uses it: the owner when it syncs
// inline, otherwise the log's thread.
//
// After the first failure nothing is ever written again. The kernel may drop a page that it could not write, and a later fdatasync may then
// succeed without it. Only a restart, which reads what is really on the disk, can recover.

import Formats
import Glibc
import Linux
import Primitives

/// Encoded records that are waiting to be written.
struct LogChunk: Sendable {
    /// The encoded records. The first is always a checksum record of `LogWriter.checksumRecordBytes` bytes.
    var bytes: Bytes
    /// The name of the new segment that this chunk starts, if any. `bytes` then begins with that segment's header records.
    var opens: WALSegmentName?
    /// The ticket passed to `syncInBackground`, which is reported once this chunk is durable.
    var ticket: UInt64
}

struct LogWriter: ~Copyable {
    /// The size of the checksum record at the beginning of a chunk.
    static let checksumRecordBytes = 16

    private let directory: String
    private let options: LogOptions
    private let next: SegmentPreallocator
    /// The WAL directory. It is kept open, so that syncing it cannot fail when the process runs out of file descriptors.
    private let directoryPath: DiskFile
    private var file: SegmentFile
    private(set) var failure: LogError?
    /// Called with the duration of each write and each sync, in nanoseconds.
    var observer: DiskLog.LatencyObserver?
    /// When the first write began that has not been synced yet.
    private var unsyncedSince: UInt64?

    init(_ directory: String, _ options: LogOptions, _ next: SegmentPreallocator, file: consuming SegmentFile) throws(SystemError) {
        self.directory = directory
        self.options = options
        self.next = next
        directoryPath = try DiskFile(opening: directory, O_RDONLY | O_DIRECTORY)
        self.file = file
    }

    var bypassesCache: Bool { file.bypassesCache }

    /// Writes a chunk and syncs it.
    mutating func write(_ chunk: borrowing LogChunk) throws(LogError) {
        try latchingFailure { writer throws(SystemError) in
            if let name = chunk.opens {
                try writer.cut(to: name, chunk.bytes)
            } else {
                try writer.append(chunk.bytes, from: 0)
                try writer.sync()
            }
        }
    }

    /// Writes several waiting chunks and syncs them once.
    mutating func write(_ chunks: [LogChunk]) throws(LogError) {
        if chunks.count == 1 { return try write(chunks[0]) }
        try latchingFailure { writer throws(SystemError) in
            var unsynced = false
            for chunk in chunks {
                if let name = chunk.opens {
                    if unsynced { try writer.sync() }
                    try writer.cut(to: name, chunk.bytes)
                    unsynced = false
                } else {
                    // Omit the leading checksum record of all but the first chunk: recovery takes it as proof that everything before it was
                    // synced.
                    try writer.append(chunk.bytes, from: unsynced ? LogWriter.checksumRecordBytes : 0)
                    unsynced = true
                }
            }
            if unsynced { try writer.sync() }
        }
    }

    private mutating func append(_ bytes: Bytes, from start: Int) throws(SystemError) {
        let acknowledged = file.position
        let began = Clock.monotonic()
        unsyncedSince = unsyncedSince ?? began
        do { try file.append(bytes, start..<bytes.count, .logWrite) } catch {
            // A failed write may leave half a record, which would later look like damage. None of it was acknowledged, so it is cut
            // off. If that fails too, the first error is still the one that is reported.
            try? file.cut(to: acknowledged)
            throw error
        }
        observer?.write(Clock.monotonic() - began)
        if case .fail(let errno) = Failpoint.logWritten.hit() { throw SystemError("write", file.path, code: errno) }
    }

    private mutating func sync() throws(SystemError) {
        var began = Clock.monotonic()
        // Without the page cache, the write itself waits for the disk, so its time is counted as part of the sync.
        if file.bypassesCache, let unsyncedSince { began = unsyncedSince }
        unsyncedSince = nil
        try file.sync(.logSync)
        observer?.sync(Clock.monotonic() - began)
        if case .fail(let errno) = Failpoint.logSynced.hit() { throw SystemError("fdatasync", file.path, code: errno) }
    }

    /// Switches to a new segment that starts with `bytes`. The file is renamed into place only after they are synced, so every segment has
    /// a complete header.
    private mutating func cut(to name: WALSegmentName, _ bytes: Bytes) throws(SystemError) {
        if case .fail(let errno) = Failpoint.logCut.hit() { throw SystemError("cut", file.path, code: errno) }
        let path = directory + "/" + name.description
        var segment = try SegmentFile(next.take(), at: 0, bypassingCache: options.bypassesCache)
        let began = Clock.monotonic()
        try segment.append(bytes, bytes.indices, .logWrite)
        let written = Clock.monotonic()
        try segment.sync(.logSync)
        observer?.write(written - began)
        observer?.sync(Clock.monotonic() - (segment.bypassesCache ? began : written))
        try file.cut(to: file.position)
        try FileSystem.rename(segment.path, to: path, .logCutRename)
        try directoryPath.sync()
        if case .fail(let errno) = Failpoint.logCutRenamed.hit() { throw SystemError("cut", path, code: errno) }
        segment.wasRenamed(to: path)
        file = segment
        next.open()
    }

    private mutating func latchingFailure(
        _ body: (inout LogWriter) throws(SystemError) -> Void
    ) throws(LogError) {
        if let failure { throw failure }
        do { try body(&self) } catch {
            failure = .disk(error)
            throw .disk(error)
        }
    }
}
