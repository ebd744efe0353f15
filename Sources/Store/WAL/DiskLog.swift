// The write-ahead log, in etcd's format. An entry is durable once `sync` has returned, or once the completion has been called with the
// ticket passed to `syncInBackground`.
//
//   let (log, recovered) = try DiskLog.open(directory, from: snapshot, options) { ticket, error in mailbox.post(...) }
//   log.append(term: 2, index: 7, kind: 0, data: bytes)      into a buffer, encoded and checksummed
//   log.set(WALHardState(term: 2, vote: me, commit: 6))
//   try log.sync()                                           one write, one fdatasync, for everything waiting
//   log.syncInBackground(ticket: 7)                          the same on the log's thread
//
// One thread owns the log. Syncing inline is cheaper when nothing else waits, because no other thread has to wake up. Syncing in
// the background keeps a slow disk from blocking the owner. The two may be mixed: an inline sync first waits for what is in progress.
//
// Cost of an entry of 300 bytes: one checksum, one copy into the buffer; no allocation once the buffer has grown.

import Formats
import Glibc
import Linux
import Primitives

import struct Synchronization.Atomic

package struct LogOptions: Sendable {
    /// The size after which the log switches to a new segment file.
    package var segmentBytes = 64_000_000
    /// Whether to fill the first segment with zeros when the log is created, which makes syncs faster. Later segments are filled in the
    /// background.
    package var zeroFillsFirst = true
    /// When more than this many bytes are waiting to be written, `isBacklogged` is true.
    package var backlogBytesMax = 64 << 20
    /// Whether to use direct I/O (O_DIRECT) where the file system supports it.
    package var bypassesCache = true

    package init() {}
}

package final class DiskLog {
    package let directory: String
    package let identity: WALMemberIdentity
    /// Called on the log's thread after each background sync, in order, with the newest ticket that it covers. Without an error, everything
    /// up to that ticket is durable. After an error, nothing more becomes durable.
    package typealias Completion = @Sendable (_ ticket: UInt64, _ error: LogError?) -> Void

    private let options: LogOptions
    private var encoder: WALEncoder
    /// The WAL's random marker (see `WALFlushMarker`), written at the start of each flush after the checksum record.
    private let stamp: WALFlushMarker
    /// Whether the next flush must have a `WALSnapshotRecord.replayGuard`.
    private var needsReplayGuard = false
    private var state: WALHardState?
    private var lastIndex: LogIndex
    /// The log's segments, oldest first, including those that queued writes have yet to create.
    private var segments: [WALSegmentName]
    private var segmentUsed: Int
    /// When the current segment has grown to this size, space for the next one is reserved. If that fails, it is tried again later.
    private var reservesAt: Int
    /// The number of writes since the current segment was begun or opened, and `writtenBytes` at that time.
    private var segmentWrites = (count: 0, bytesBefore: 0)

    /// The number of bytes passed to the disk since the log was opened.
    package private(set) var writtenBytes = 0

    private var buffer: Bytes = []
    private var bufferOpens: WALSegmentName?
    /// Whether the buffer contains something that must be durable before it is acknowledged.
    package private(set) var needsSync = false

    private let shared: WALBackgroundWorker
    private let thread: BackgroundThread

    // MARK: Making and opening

    /// Creates an empty WAL, with only the member and cluster IDs and a snapshot record at index 0. The directory must be empty or missing.
    package static func create(_ directory: String, identity: WALMemberIdentity, _ options: LogOptions = LogOptions())
        throws(LogError)
    {
        var encoder = WALEncoder()
        var head: Bytes = []
        WALEncoder.appendChecksum(0, to: &head)
        encoder.append(identity, to: &head)
        encoder.append(WALSnapshotRecord(), to: &head)
        try create(directory, firstSegment: head, options)
    }

    /// Creates a WAL whose only segment has the already encoded records in `firstSegment`. Used by restore and import.
    package static func create(_ directory: String, firstSegment: Bytes, _ options: LogOptions = LogOptions())
        throws(LogError)
    {
        // The segment is written under another name and then renamed, so that a crash never leaves a partial log. That happens inside
        // the directory, which may be a mount point or the only place that the server may write to.
        let temporaryName = "first.tmp"
        let names = try disk { () throws(SystemError) in try FileSystem.namesIfExists(in: directory) }
        guard names.allSatisfy([temporaryName, "lost+found"].contains) else { throw .exists(directory) }
        try disk { () throws(SystemError) in
            let path = directory + "/" + temporaryName
            if try FileSystem.makeDirectory(directory) { try FileSystem.syncDirectory(FileSystem.parent(of: directory)) }
            try FileSystem.remove(path)
            do {
                try prepare(path, options)
                var segment = try SegmentFile(DiskFile(opening: path, O_RDWR), at: 0, bypassingCache: options.bypassesCache)
                try segment.append(firstSegment, firstSegment.indices, .logWrite)
                try segment.sync(.logSync)
            }
            try FileSystem.rename(path, to: directory + "/" + WALSegmentName(sequence: 0, firstIndex: 0).description)
            try FileSystem.syncDirectory(directory)
        }
    }

    /// Creates the file of the first segment and allocates its space.
    private static func prepare(_ path: String, _ options: LogOptions) throws(SystemError) {
        var file = try DiskFile(opening: path, O_RDWR | O_CREAT | O_EXCL)
        let bytes = DirectIOBuffer.roundedUp(options.segmentBytes)
        try file.allocate(bytes)
        guard options.zeroFillsFirst else { return }
        if options.bypassesCache { file.bypassCache() }
        try file.fillWithZeros(0..<bytes)
    }

    package static func exists(_ directory: String) throws(LogError) -> Bool {
        try disk { () throws(SystemError) in try FileSystem.namesIfExists(in: directory) }.contains { WALSegmentName($0) != nil }
    }

    /// Reads a log without changing it, for tools and checks. An incomplete last write is ignored.
    package static func read(_ directory: String, from snapshot: WALSnapshotRecord) throws(LogError) -> RecoveredLog {
        let names = try LogSegments.select(try LogSegments.list(directory), from: snapshot.index, in: directory)
        let replay = try LogSegments.replay(names, in: directory, from: snapshot)
        return recovered(replay, nil)
    }

    /// Opens a log for writing. Validates it from the snapshot on, cuts off an incomplete last write (keeping a copy), and makes
    /// sure that everything it returns is on the disk.
    package static func open(
        _ directory: String, from snapshot: WALSnapshotRecord, _ options: LogOptions = LogOptions(),
        completion: @escaping Completion = { _, _ in }
    ) throws(LogError) -> (log: DiskLog, recovered: RecoveredLog) {
        let all = try LogSegments.list(directory)
        let names = try LogSegments.select(all, from: snapshot.index, in: directory)
        let replay = try LogSegments.replay(names, in: directory, from: snapshot)
        let isRestored = try snapshot.index > 0 ? LogSegments.beginsWithRestore(all[0], in: directory) : false
        let path = directory + "/" + all[all.count - 1].description
        var repair: TornWriteRepair?
        if replay.end == .torn { repair = try LogSegments.repair(path, keep: replay.validEnd) }

        let next = SegmentPreallocator(directory, options)
        let writer = try disk { () throws(SystemError) in
            // Remove leftover temporary segments first, because on a full disk the next steps need their space.
            try next.removeLeftovers()
            let file = try DiskFile(opening: path, O_RDWR)
            if try file.size() < options.segmentBytes { try file.allocate(options.segmentBytes) }
            // A killed process may not have synced what was just replayed, so make it durable now.
            try file.syncData()
            next.open()
            return try LogWriter(
                directory, options, next, file: SegmentFile(file, at: replay.validEnd, bypassingCache: options.bypassesCache))
        }
        let result = recovered(replay, repair)
        let log = DiskLog(directory, options, all, replay, result.identity, WALBackgroundWorker(writer, next, completion))
        log.needsReplayGuard = isRestored
        return (log, result)
    }

    /// Opens the log from the newest snapshot that it refers to, or from the beginning. A crash may leave a newer `.snap` file that
    /// the log does not mention yet.
    package static func open(
        _ directory: String, newestOf snapshots: SnapDirectory, _ options: LogOptions = LogOptions(),
        completion: @escaping Completion = { _, _ in }
    ) throws(LogError) -> (log: DiskLog, recovered: RecoveredLog, snapshot: SnapFile?, broken: [LogDamage]) {
        var opened: (log: DiskLog, recovered: RecoveredLog)?
        let (snapshot, broken) = try snapshots.newest { file throws(LogError) in
            do throws(LogError) {
                opened = try open(
                    directory, from: WALSnapshotRecord(index: file.index, term: file.term), options, completion: completion)
                return true
            } catch {
                guard case .damage(let damage) = error, case .snapshotNotFound = damage.kind else { throw error }
                return false
            }
        }
        if let opened { return (opened.log, opened.recovered, snapshot, broken) }
        let (log, recovered) = try open(directory, from: WALSnapshotRecord(), options, completion: completion)
        return (log, recovered, nil, broken)
    }

    private static func recovered(_ replay: WALReplay, _ repair: TornWriteRepair?) -> RecoveredLog {
        guard let identity = replay.identity else { unreachable("a replay that finished has an identity") }
        return RecoveredLog(
            identity: identity, state: replay.state, entries: replay.entries, snapshots: replay.snapshots,
            repair: repair)
    }

    private init(
        _ directory: String, _ options: LogOptions, _ segments: [WALSegmentName], _ replay: WALReplay,
        _ identity: WALMemberIdentity, _ shared: WALBackgroundWorker
    ) {
        self.directory = directory
        self.options = options
        self.segments = segments
        self.identity = identity
        self.shared = shared
        encoder = WALEncoder(continuing: replay.checksum ?? 0)
        stamp = replay.stamp ?? WALFlushMarker(UInt64.random(in: .min ... .max))
        state = replay.state
        lastIndex = max(replay.lastIndex, replay.snapshots.map(\.index).max() ?? 0)
        segmentUsed = replay.validEnd
        reservesAt = options.segmentBytes / 2
        thread = BackgroundThread(name: "log") { shared.run() }
    }

    deinit {
        shared.queue.close()
        thread.join()
    }

    // MARK: Writing

    package func append(term: Term, index: LogIndex, kind: UInt64, data: Bytes?) {
        begin()
        encoder.appendEntry(term: term, index: index, kind: kind, data: data, to: &buffer)
        lastIndex = index
        needsSync = true
    }

    package func append(_ entry: WALEntry) {
        append(term: entry.term, index: entry.index, kind: entry.kind, data: entry.data)
    }

    /// Appends the hard state if it has changed. Only a new term or vote needs a sync; a lost commit index is learned again from the
    /// leader.
    package func set(_ new: WALHardState) {
        if let state, state == new { return }
        begin()
        if state?.term != new.term || state?.vote != new.vote { needsSync = true }
        state = new
        encoder.append(new, to: &buffer)
    }

    /// Records that a .snap file contains everything up to this snapshot. The file must be on the disk already.
    package func append(_ snapshot: WALSnapshotRecord) {
        begin()
        encoder.append(snapshot, to: &buffer)
        lastIndex = max(lastIndex, snapshot.index)
        needsSync = true
    }

    package var bufferedBytes: Int { buffer.count }

    /// Whether too many bytes are waiting to be written. The caller must then accept no more proposals until some are.
    package var isBacklogged: Bool {
        shared.queuedBytes.load(ordering: .relaxed) + buffer.count >= options.backlogBytesMax
    }

    /// True while the log's thread has something to write.
    package var isSyncing: Bool { shared.queuedBytes.load(ordering: .acquiring) > 0 }

    /// Writes and syncs everything appended so far on the calling thread. After an error, every later call throws the same one.
    package func sync() throws(LogError) {
        if isSyncing { shared.queue.waitUntilDone() }
        guard var chunk = takeChunk(ticket: 0) else {
            if let failure = shared.failure { throw failure }
            return
        }
        try shared.writer.withLock { writer throws(LogError) in try writer.write(chunk) }
        if chunk.bytes.capacity <= DiskLog.keptBufferBytes {
            chunk.bytes.removeAll(keepingCapacity: true)
            swap(&buffer, &chunk.bytes)
        }
    }

    /// Like `sync`, but runs on the log's thread and calls the completion with `ticket` when done. Tickets must increase.
    package func syncInBackground(ticket: UInt64) {
        guard let chunk = takeChunk(ticket: ticket) else {
            // There is nothing to write, but the completion must still come after those of earlier writes.
            shared.queue.push(.write(LogChunk(bytes: [], opens: nil, ticket: ticket)))
            return
        }
        shared.queuedBytes.add(chunk.bytes.count, ordering: .relaxed)
        shared.queue.push(.write(chunk))
        if let recycled = shared.recycled.withLock({ box -> Bytes? in
            defer { box = nil }
            return box
        }) {
            buffer = recycled
        }
    }

    /// Callbacks that receive the duration of each WAL write and sync. They run on whichever thread performed it.
    package struct LatencyObserver: Sendable {
        package var write: @Sendable (_ nanoseconds: UInt64) -> Void
        package var sync: @Sendable (_ nanoseconds: UInt64) -> Void

        package init(write: @escaping @Sendable (UInt64) -> Void, sync: @escaping @Sendable (UInt64) -> Void) {
            self.write = write
            self.sync = sync
        }
    }

    package func observe(_ times: LatencyObserver) { shared.writer.withLock { $0.observer = times } }

    /// Whether writes use direct I/O, which not every file system supports.
    package var bypassesCache: Bool { shared.writer.withLock { $0.bypassesCache } }

    /// The error that stopped the log, if one did.
    package var failure: LogError? { shared.failure }

    /// Deletes, in the background, the segments that contain no entry after `index`, but keeps at least `keeping` segments. Returns the
    /// names.
    @discardableResult
    package func release(upTo index: LogIndex, keeping: Int = 1) -> [WALSegmentName] {
        guard let needed = segments.lastIndex(where: { $0.firstIndex <= index }) else { return [] }
        let count = min(needed, segments.count - max(1, keeping))
        guard count > 0 else { return [] }
        let released = Array(segments[..<count])
        segments.removeSubrange(..<count)
        shared.queue.push(.remove(released.map { directory + "/" + $0.description }))
        return released
    }

    package var segmentCount: Int { segments.count }

    /// The index up to which the log must be released so that it takes about `bytes`, and no more than it leaves free on its disk.
    package func firstIndex(holding bytes: Int) -> LogIndex {
        var count = bytes / options.segmentBytes + 1
        if let free = DiskSpace.freeBytes(directory) {
            count = min(count, (Int(clamping: free) / options.segmentBytes + segments.count) / 2)
        }
        return count < segments.count ? segments[segments.count - max(1, count)].firstIndex : 0
    }

    /// Returns a function that performs a scan for durable entries. It blocks, and any thread may call it while the log is written.
    package func prepare(_ scan: WALEntryScan) -> @Sendable () throws -> WALEntryScan {
        let names = segments[(segments.lastIndex { $0.firstIndex <= scan.after } ?? 0)...]
        return { [directory, options] in
            var scan = scan
            for name in names where !scan.isComplete {
                var file = try DiskFile(opening: directory + "/" + name.description, O_RDONLY)
                // A cached read that races with a direct write could leave outdated pages, which the next start would replay.
                if options.bypassesCache { file.bypassCache() }
                try scan.scan(segment: name.sequence, file: file.path, count: file.size()) { try file.readBlocks($0) }
            }
            return scan
        }
    }

    /// A write buffer is reused after a sync only if its capacity is at most this.
    private static let keptBufferBytes = 4 << 20

    private var segmentIsFull: Bool { segmentUsed >= options.segmentBytes }

    /// If the buffer is empty, starts a new flush: a checksum record, the next segment's header if the current one is full, and the flush
    /// marker.
    private func begin() {
        guard buffer.isEmpty else { return }
        WALEncoder.appendChecksum(encoder.checksum, to: &buffer)
        invariant(buffer.count == LogWriter.checksumRecordBytes, "a checksum record takes \(LogWriter.checksumRecordBytes) bytes")
        defer {
            encoder.append(stamp, to: &buffer)
            if exchange(&needsReplayGuard, with: false) { encoder.append(WALSnapshotRecord.replayGuard, to: &buffer) }
        }
        guard segmentIsFull, let last = segments.last else { return }
        bufferOpens = WALSegmentName(sequence: last.sequence + 1, firstIndex: lastIndex + 1)
        encoder.append(identity, to: &buffer)
        if let state { encoder.append(state, to: &buffer) }
    }

    private func takeChunk(ticket: UInt64) -> LogChunk? {
        guard !buffer.isEmpty else { return nil }
        let chunk = LogChunk(bytes: buffer, opens: bufferOpens, ticket: ticket)
        buffer = []
        needsSync = false
        if let name = bufferOpens {
            segments.append(name)
            segmentUsed = 0
            segmentWrites = (0, writtenBytes)
            bufferOpens = nil
            reservesAt = options.segmentBytes / 2
        }
        segmentUsed += chunk.bytes.count
        writtenBytes += chunk.bytes.count
        segmentWrites.count += 1
        if segmentUsed >= reservesAt {
            reservesAt = segmentUsed + options.segmentBytes / 8
            // Zeros double the bytes written, and save a block of metadata per sync. That pays only for smaller writes.
            let average = (writtenBytes - segmentWrites.bytesBefore) / segmentWrites.count
            shared.queue.push(.reserveNext(withZeros: average < DirectIOBuffer.blockBytes))
        }
        return chunk
    }
}

/// The state shared between `DiskLog` and its background thread, and that thread's main loop.
private final class WALBackgroundWorker: Sendable {
    enum Task: Sendable {
        case write(LogChunk)
        case remove([String])
        case reserveNext(withZeros: Bool)
    }

    let writer: Mutex<LogWriter>
    let queue = BlockingQueue<Task>()
    let queuedBytes = Atomic<Int>(0)
    /// The buffer of a written chunk, to be reused.
    let recycled = Mutex<Bytes?>(nil)
    private let removals = BlockingQueue<String>()
    private let next: SegmentPreallocator
    private let completion: DiskLog.Completion

    init(_ writer: consuming LogWriter, _ next: SegmentPreallocator, _ completion: @escaping DiskLog.Completion) {
        self.writer = Mutex(writer)
        self.next = next
        self.completion = completion
    }

    var failure: LogError? { writer.withLock { $0.failure } }

    func run() {
        // Deleting a segment can take tens of milliseconds, which no sync may wait for.
        let remover = BackgroundThread(name: "log-remove") { [removals] in
            // If a segment cannot be removed, it only costs space, and it is removed after a restart.
            while let paths = removals.takeAll() { for path in paths { FileSystem.removeGradually(path) } }
        }
        defer {
            removals.close()
            remover.join()
        }
        while true {
            // Zero-fill the next segment only while no other task is queued.
            var tasks = queue.takePending()
            if tasks.isEmpty {
                if next.fillChunk() { continue }
                guard let all = queue.takeAll() else { return }
                tasks = all
            }
            perform(tasks)
        }
    }

    private func perform(_ tasks: [Task]) {
        var chunks: [LogChunk] = []
        for task in tasks {
            if case .write(let chunk) = task { chunks.append(chunk) }
        }
        if !chunks.isEmpty { write(chunks) }
        for task in tasks {
            if case .remove(let paths) = task { for path in paths { removals.push(path) } }
            if case .reserveNext(let withZeros) = task { next.reserve(withZeros: withZeros) }
        }
    }

    private func write(_ chunks: [LogChunk]) {
        let filled = chunks.filter { !$0.bytes.isEmpty }
        var failure: LogError?
        do throws(LogError) {
            try writer.withLock { writer throws(LogError) in
                if let failure = writer.failure { throw failure }
                if !filled.isEmpty { try writer.write(filled) }
            }
        } catch { failure = error }
        queuedBytes.subtract(filled.reduce(0) { $0 + $1.bytes.count }, ordering: .releasing)
        if let last = chunks.last { completion(last.ticket, failure) }
        if var spent = filled.last?.bytes, spent.capacity <= 4 << 20 {
            spent.removeAll(keepingCapacity: true)
            recycled.withLock { $0 = spent }
        }
    }
}
