// An OrderedStore based on LMDB. It survives crashes without a log of its own, and can be read without locks while it is written.
//
//   try LMDBStore.create(path)                       once, at bootstrap
//   let store = try LMDBStore.open(path) { number, error in mailbox.post(...) }
//   store.submit(batch)                              returns at once
//
// Batches are committed in order on the store's thread; queued batches share a transaction. The completion is called once a batch is
// durable: LMDB syncs the data first and then writes the meta page that makes it visible. After an error nothing more is committed, and
// every later batch completes with that error.

import CLMDB
import Formats
import Glibc
import Linux
import MVCC
import Primitives

import struct Synchronization.Atomic

package final class LMDBStore: OrderedStore, Sendable {
    /// Called on the store's thread after each batch, in order. Without an error, all batches up to `number` are durable. With one, this
    /// batch and all later ones have failed.
    package typealias Completion = @Sendable (_ number: UInt64, _ error: StoreError?) -> Void

    /// Called on the store's thread when a defragmentation ends, with nil on success.
    package typealias DefragmentationCompletion = @Sendable (DefragmentationError?) -> Void

    package let path: String
    private let committer: BatchCommitter
    private let thread: BackgroundThread

    /// Creates an empty store. A crash leaves either no store or a complete one.
    package static func create(_ path: String, format: DataFormat = .newest) throws(StoreError) {
        let load = try StoreBulkLoader(path, format: format)
        try load.finish()
    }

    /// Whether the store at `path` has the old format without record checksums. False if it cannot be opened.
    package static func lacksChecksums(_ path: String) -> Bool {
        guard let environment = try? LMDBEnvironment(path, mapBytes: StoreOptions().mapBytes, creating: false) else { return false }
        return !environment.hasChecksums
    }

    package static func open(
        _ path: String, _ options: StoreOptions = StoreOptions(), completion: @escaping Completion = { _, _ in }
    ) throws(StoreError) -> LMDBStore {
        let environment = try LMDBEnvironment(path, mapBytes: options.mapBytes, creating: false, damage: options.damage)
        return LMDBStore(path, BatchCommitter(environment, options, completion))
    }

    /// Removes what an interrupted defragmentation has left. The caller must hold the lock of the data directory.
    package static func removeUnfinishedCopy(_ path: String) throws(StoreError) { try Defragmentation.removeCopy(in: path) }

    /// Validates the free list and the list of tables. Ordinary reads never traverse them completely, and LMDB aborts during a commit if
    /// they are damaged. The store must have no writer.
    package static func checkFreeListAndTables(_ path: String) throws(StoreError) {
        let pages = try LMDBPageReader(path + "/" + LMDBEnvironment.dataFile, bypassingCache: false)
        do throws(PageDamage) {
            let mark = try pages.newestCompleteMetaPage()
            _ = try pages.freePages(mark)
            _ = try pages.tables(mark)
        } catch { throw .damaged(path: path, what: "\(error)") }
    }

    private init(_ path: String, _ committer: BatchCommitter) {
        self.path = path
        self.committer = committer
        committer.updateSizes()
        thread = BackgroundThread(name: "store") { committer.run() }
    }

    /// Commits the queued batches, then closes the store. All views must have been released.
    deinit {
        committer.queue.close()
        thread.join()
    }

    package func view() -> any StoreView {
        do { return try LMDBView(committer.environment) } catch {
            // Opening a view fails only if memory or LMDB's reader slots are exhausted.
            unreachable("\(error)")
        }
    }

    /// Like `view`, but first waits up to 100 ms while the memory map needs to grow. The map can grow only when no view is open, so threads
    /// that open views continuously must use this.
    package func viewAfterGrowth() -> any StoreView {
        var timeout = 100
        while timeout > 0, committer.waitsForReaders.load(ordering: .relaxed) {
            usleep(1000)
            timeout -= 1
        }
        return view()
    }

    /// Like `view`, but returns nil while the memory map is waiting to grow. For callers that have a fallback.
    package func viewUnlessGrowing() -> (any StoreView)? { committer.waitsForReaders.load(ordering: .relaxed) ? nil : view() }

    package func submit(_ batch: StoreBatch) {
        committer.queuedBytes.add(batch.memoryBytes, ordering: .relaxed)
        committer.queue.push(.batch(batch))
    }

    /// Starts an online defragmentation, which copies the data into a new file while commits and reads continue. If one is already running,
    /// another follows it.
    package func defragment(_ done: @escaping DefragmentationCompletion) { committer.queue.push(.defragment(done)) }

    /// Cancels the running and queued defragmentations. Call this and `waitUntilCommitted` before moving the directory or calling
    /// `saveIndex`.
    package func cancelDefragmentation() { committer.queue.push(.cancelDefragmentation) }

    /// Compresses the values of later batches, after which older releases cannot open the store. A store without checksums must be copied
    /// instead (`StoreCopy`).
    package func enableCompression() { committer.queue.push(.enableCompression) }

    /// How much of `usedBytes` the running defragmentation has copied.
    package var defragmentedBytes: Int { committer.defragmented.load(ordering: .relaxed) }

    /// Reduces resident memory by releasing the mapped pages of the data file. Runs on the store's thread.
    package func releaseMappedPages() { committer.queue.push(.releaseMappedPages) }

    /// Frees large buffers on the store's thread, between two commits, so that the member's thread does not pause for it.
    package func free(_ memory: consuming BuffersToFree) { committer.queue.push(.free(ReleaseBox(memory))) }

    /// Reports how long each commit took, in nanoseconds. The observer is called on the store's thread.
    package func observeCommits(_ observer: @escaping @Sendable (UInt64) -> Void) {
        committer.commitObserver.withLock { $0.observe = observer }
    }

    /// Blocks until everything submitted so far is committed or has failed.
    package func waitUntilCommitted() { committer.queue.waitUntilDone() }

    // MARK: The saved index

    /// Saves the key index for the next start; `body` writes its content. All batches must have been committed.
    package func saveIndex(_ body: (any SavedKeyIndexWriter) -> Void) throws(StoreError) {
        let file = try beginIndex()
        body(file)
        try file.finish()
        try committer.use(file)
    }

    /// Creates the file for a key index that is saved while the store is in use. Any thread may write it, and must then call `finish`.
    package func beginIndex() throws(StoreError) -> SavedKeyIndexFile { try SavedKeyIndexFile.create(path) }

    /// Makes `index` the store's saved key index, and keeps it valid across later commits. All batches up to the index's revision must have
    /// been submitted. Calls `done` on the store's thread.
    package func use(_ index: SavedKeyIndexFile, _ done: @escaping @Sendable (StoreError?) -> Void) {
        committer.queue.push(.index(index, done))
    }

    package func savedIndex() -> SavedKeyIndexSource? {
        // Errors are ignored, because the index can always be rebuilt from the revisions.
        guard let number = try? SavedKeyIndexMetadata.number(environment), let file = SavedKeyIndexFile.open(path, number: number),
            let forgotten = try? SavedKeyIndexMetadata.compactedTombstones(environment)
        else { return nil }
        return SavedKeyIndexSource(file, forgotten: forgotten)
    }

    /// Makes the next start rebuild the index from all revisions. The store must not be open.
    package static func removeSavedIndex(_ path: String) { SavedKeyIndexFile.remove(path) }

    package func keepSavedIndex() -> Bool {
        guard SavedKeyIndexFile.byteCount(path) >= committer.options.keptIndexBytesMin || isSlowToScan,
            let number = try? SavedKeyIndexMetadata.number(environment)
        else {
            return false
        }
        committer.index.withLock { $0 = .kept(number) }
        return true
    }

    package var committedBatch: UInt64 { committer.committed.load(ordering: .acquiring) }
    /// The disk space of the data file.
    package var fileBytes: Int { committer.allocated.load(ordering: .relaxed) }

    /// The disk space that the data file would take without compression, by the store or by the file system.
    package var allocatedBytes: Int { max(fileBytes, committer.peak.load(ordering: .relaxed), usedBytes) }
    package var openReads: Int { committer.environment.openReads }
    /// The part of `usedBytes` that takes no disk space because of compression.
    package var savedBytes: Int { committer.saved.load(ordering: .relaxed) }

    package var usedBytes: Int { committer.used.load(ordering: .relaxed) }

    /// The size of freed pages that cannot be reused yet, because a reader still holds an older transaction.
    package var pinnedBytes: Int { committer.pinnedBytes }

    /// How much memory the uncommitted batches take.
    package var waitingBytes: Int { committer.queuedBytes.load(ordering: .relaxed) }

    /// Whether too many bytes are queued for commit. The caller must then stop applying entries until some are committed.
    package var isBacklogged: Bool { committer.isBacklogged }

    var environment: LMDBEnvironment { committer.environment }

    /// Whether its records have checksums.
    package var hasChecksums: Bool { environment.hasChecksums }

    /// The corruption that reads have detected since the store was opened.
    package var damage: [StoreDamage] { environment.damage.seen }

    /// Returns a scrubber, which verifies the store while it is in use.
    package func scrub() throws(StoreError) -> ScrubReader { try ScrubReader(environment) }

    /// The error that stopped the store; nil while it works.
    package var failure: StoreError? { committer.failure.withLock { $0 } }

    /// Returns the last committed state as a snapshot file that etcd's tools can restore (see `SnapshotFileStream`). Without `digest` the
    /// trailing SHA-256 is omitted, as when members send snapshots to each other.
    package func snapshot(digest: Bool = true) throws(StoreError) -> SnapshotFileStream {
        try SnapshotFileStream(committer.environment, hashes: digest)
    }
}

/// The running and queued defragmentation requests. Used only on the store's thread.
private struct DefragmentationRequests {
    var pass: Defragmentation?
    /// The completions to call when the running defragmentation (`pass`) ends.
    var active: [LMDBStore.DefragmentationCompletion] = []
    var waiting: [LMDBStore.DefragmentationCompletion] = []

    var isEmpty: Bool { active.isEmpty && waiting.isEmpty }

    mutating func endPass(_ error: DefragmentationError?) {
        pass = nil
        for done in active { done(error) }
        active = []
    }

    mutating func cancel() {
        active += waiting
        waiting = []
        endPass(.cancelled)
    }
}

private enum CommitterTask: Sendable {
    case batch(StoreBatch)
    case defragment(LMDBStore.DefragmentationCompletion)
    case cancelDefragmentation
    case enableCompression
    case releaseMappedPages
    case free(ReleaseBox<BuffersToFree>)
    case index(SavedKeyIndexFile, _ done: @Sendable (StoreError?) -> Void)
}

/// Carries a value to another thread, which empties the box. It is thus freed there, whichever thread releases the box last.
private final class ReleaseBox<Value: Sendable>: Sendable {
    private let value: Mutex<Value?>

    init(_ value: consuming Value) { self.value = Mutex(value) }

    func release() { value.withLock { $0 = nil } }
}

/// Wraps the commit callback in a struct. A closure stored directly in a `Mutex` gains a reabstraction thunk on each `withLock`, until
/// calling it overflows the stack.
private struct CommitObserver {
    var observe: (@Sendable (UInt64) -> Void)?
}

/// Runs on the store's thread: commits queued batches, and performs defragmentation and other queued tasks.
private final class BatchCommitter: Sendable {
    /// The current environment. A defragmentation replaces it; readers that began earlier keep using the previous one.
    private let current: Mutex<LMDBEnvironment>
    let queue = BlockingQueue<CommitterTask>()
    let queuedBytes = Atomic<Int>(0)
    let committed = Atomic<UInt64>(0)
    let allocated = Atomic<Int>(0)
    let used = Atomic<Int>(0)
    let saved = Atomic<Int>(0)
    let peak = Atomic<Int>(0)
    let defragmented = Atomic<Int>(0)
    /// As of the last commit: the size of the pages that cannot be reused, and the ID of the read transaction that pins them.
    private let pinned = Atomic<Int>(0)
    private let pinningTransactionID = Atomic<Int>(0)
    let index = Mutex(SavedKeyIndexMetadata.State.unused)
    /// Set while the committer waits for all readers to finish, because the map can only grow without readers.
    let waitsForReaders = Atomic<Bool>(false)
    let failure = Mutex<StoreError?>(nil)
    let commitObserver = Mutex(CommitObserver())
    let options: StoreOptions
    private let completion: LMDBStore.Completion

    init(_ environment: LMDBEnvironment, _ options: StoreOptions, _ completion: @escaping LMDBStore.Completion) {
        current = Mutex(environment)
        self.options = options
        self.completion = completion
    }

    var environment: LMDBEnvironment { current.withLock { $0 } }

    var isBacklogged: Bool { queuedBytes.load(ordering: .relaxed) >= options.backlogBytesMax }

    /// The size of freed pages that an old reader keeps from being reused. Read for every write, so the usual case is one atomic load.
    var pinnedBytes: Int {
        let bytes = pinned.load(ordering: .relaxed)
        guard bytes > 0, let oldest = environment.oldestReader, oldest <= pinningTransactionID.load(ordering: .relaxed) else { return 0 }
        return bytes
    }

    func updateSizes() {
        // The sizes are only reported, so a failure is harmless.
        guard let txn = unsafe try? environment.begin(write: false) else { return }
        publish(usedBytes: unsafe environment.usedBytes(txn))
        unsafe mdb_txn_abort(txn)
        allocated.store(environment.allocatedBytes(), ordering: .relaxed)
    }

    private func publish(usedBytes: Int) {
        let savings = environment.writer.savings ?? CompressionSavings()
        used.store(usedBytes + savings.bytes, ordering: .relaxed)
        saved.store(savings.bytes, ordering: .relaxed)
        peak.store(savings.peakBytes, ordering: .relaxed)
    }

    func run() {
        var requests = DefragmentationRequests()
        // Environments replaced by a defragmentation are kept here until unused. Closing one frees all its disk blocks, which could block
        // a reader or this thread for seconds, so it gets a thread of its own.
        var replaced: [LMDBEnvironment] = []
        while let tasks = nextTasks(isBusy: !requests.isEmpty, isPolling: !replaced.isEmpty) {
            var batches: [StoreBatch] = []
            for task in tasks {
                switch task {
                case .batch(let batch): batches.append(batch)
                case .defragment(let done): requests.waiting.append(done)
                case .cancelDefragmentation: requests.cancel()
                case .enableCompression: if environment.hasChecksums { environment.writer.format = .compression }
                // Safe here: only this thread remaps the file, so the mapping's address cannot change during the call.
                case .releaseMappedPages: MappedPages.release(of: environment.path + "/" + LMDBEnvironment.dataFile, .data)
                case .free(let spent): spent.release()
                case .index(let file, let done):
                    commitAll(batches, copyingTo: requests.pass)
                    batches = []
                    done(begin(file))
                }
            }
            commitAll(batches, copyingTo: requests.pass)
            if !requests.isEmpty { defragmentSlice(&requests, &replaced) }
            defragmented.store(requests.pass?.copiedBytes ?? 0, ordering: .relaxed)
            for i in replaced.indices.reversed() where isKnownUniquelyReferenced(&replaced[i]) {
                let box = ReleaseBox(replaced.remove(at: i))
                BackgroundThread(name: "store-close") { box.release() }.detach()
            }
        }
        requests.cancel()
    }

    private func nextTasks(isBusy: Bool, isPolling: Bool) -> [CommitterTask]? {
        isBusy ? queue.takeAll(atMost: 0) : isPolling ? queue.takeAll(atMost: 100_000_000) : queue.takeAll()
    }

    private func commitAll(_ batches: [StoreBatch], copyingTo pass: Defragmentation?) {
        var rest = batches[...]
        while !rest.isEmpty {
            let group = rest.prefix(groupCount(rest))
            rest = rest.dropFirst(group.count)
            finish(group)
        }
        // This is harmless even if a commit has failed: the defragmentation then ends before it copies anything more.
        pass?.sourceCommitted(batches)
    }

    private func defragmentSlice(_ requests: inout DefragmentationRequests, _ replaced: inout [LMDBEnvironment]) {
        if requests.active.isEmpty { (requests.active, requests.waiting) = (requests.waiting, []) }
        if let failure = failure.withLock({ $0 }) { return requests.endPass(.storeFailed(failure)) }
        do throws(DefragmentationError) {
            if requests.pass == nil { requests.pass = try Defragmentation(environment, sliceBytes: options.defragmentationSliceBytes) }
            guard let pass = requests.pass, try pass.copySlice(index: index.withLock { $0 }) else { return }
            try pass.replaceSource()
            replaced.append(environment)
            let copy = pass.copy
            current.withLock { $0 = copy }
        } catch {
            if case .storeFailed(let cause) = error { failure.withLock { $0 = cause } }
            return requests.endPass(error)
        }
        pinned.store(0, ordering: .relaxed)
        updateSizes()
        requests.endPass(nil)
    }

    /// How many batches fit into one transaction; at least one.
    private func groupCount(_ batches: ArraySlice<StoreBatch>) -> Int {
        var (operations, bytes) = (0, 0)
        var count = 0
        for batch in batches {
            operations += batch.operations.count
            bytes += batch.bytes.count
            if count > 0, operations > options.operationsPerCommitMax || bytes > options.bytesPerCommitMax { break }
            count += 1
        }
        return count
    }

    private func finish(_ group: ArraySlice<StoreBatch>) {
        var error = failure.withLock { $0 }
        if error == nil {
            do throws(StoreError) {
                try commit(group)
                if let last = group.last { committed.store(last.number, ordering: .releasing) }
            } catch let new {
                if new.isDamage { environment.damage.report(StoreDamage(environment.path, what: "\(new)")) }
                error = new
                failure.withLock { $0 = new }
            }
        }
        queuedBytes.subtract(group.reduce(0) { $0 + $1.memoryBytes }, ordering: .relaxed)
        for batch in group { completion(batch.number, error) }
    }

    private func commit(_ group: ArraySlice<StoreBatch>) throws(StoreError) {
        while true {
            let code = try attempt(group)
            if code == MDB_SUCCESS { break }
            guard code == MDB_MAP_FULL else { throw .failed(call: "commit", path: environment.path, code: code) }
            try grow()
        }
        let (bytes, state) = try environment.pinnedBytes()
        pinned.store(bytes, ordering: .relaxed)
        pinningTransactionID.store(state, ordering: .relaxed)
        // Grow the memory map once it is half full, if no reader is active, so that commits rarely find it full.
        allocated.store(environment.allocatedBytes(), ordering: .relaxed)
        if environment.extentBytes() > environment.mapBytes / 2 { _ = try environment.grow() }
    }

    // MARK: The saved index

    private func begin(_ file: SavedKeyIndexFile) -> StoreError? {
        if let failure = failure.withLock({ $0 }) { return failure }
        do throws(StoreError) {
            try use(file)
            return nil
        } catch {
            // Failing to save the index is harmless, but a failed commit must stop all further writes. MDB_MAP_FULL is the exception,
            // because the next batch grows the map.
            if case .failed(call: "commit", _, let code) = error, code != MDB_MAP_FULL { failure.withLock { $0 = error } }
            return error
        }
    }

    func use(_ file: SavedKeyIndexFile) throws(StoreError) {
        try file.publish(in: environment.path)
        try SavedKeyIndexMetadata.begin(file.number, environment)
        index.withLock { $0 = .kept(file.number) }
    }

    private func updateSavedIndexRecords(_ txn: OpaquePointer, _ forgotten: Bytes) -> Int32 {
        let state = index.withLock { state in
            defer { if case .unused = state { state = .none } }
            return state
        }
        if case .unused = state { SavedKeyIndexFile.remove(environment.path) }
        return unsafe SavedKeyIndexMetadata.update(state, forgotten: forgotten, environment, txn)
    }

    private func attempt(_ group: ArraySlice<StoreBatch>) throws(StoreError) -> Int32 {
        if case .fail(let errno) = Failpoint.storeCommit.hit() { return errno }
        let txn = unsafe try environment.begin(write: true)
        var forgotten: Bytes = []
        for batch in group {
            let code = unsafe environment.apply(batch, txn, &forgotten)
            if code != MDB_SUCCESS {
                unsafe mdb_txn_abort(txn)
                invariant(code != MDB_KEYEXIST, "batch \(batch.number) appends a key that is not the greatest")
                return code
            }
        }
        let marked = unsafe updateSavedIndexRecords(txn, forgotten)
        guard marked == MDB_SUCCESS else {
            unsafe mdb_txn_abort(txn)
            return marked
        }
        let size = unsafe environment.usedBytes(txn)
        if case .fail(let errno) = Failpoint.storeWritten.hit() {
            unsafe mdb_txn_abort(txn)
            return errno
        }
        let start = Clock.monotonic()
        let code = unsafe environment.commit(txn)
        if code == MDB_SUCCESS {
            let took = Clock.monotonic() - start
            commitObserver.withLock { $0 }.observe?(took)
            publish(usedBytes: size)
            if case .fail(let errno) = Failpoint.storeCommitted.hit() { return errno }
        }
        return code
    }

    /// Doubles the memory map after MDB_MAP_FULL. Waits until all readers have finished, which they do at the end of their loop iteration.
    private func grow() throws(StoreError) {
        if case .fail(let errno) = Failpoint.storeGrow.hit() {
            throw .failed(call: "grow", path: environment.path, code: errno)
        }
        waitsForReaders.store(true, ordering: .relaxed)
        defer { waitsForReaders.store(false, ordering: .relaxed) }
        while try !environment.grow() { usleep(1000) }
    }
}
