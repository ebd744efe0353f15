// An OrderedStore based on LMDB. It survives crashes without a log of its own, and can be read without locks while it is written.
//
//   try LMDBStore.create(path)                       once, at bootstrap
//   let store = try LMDBStore.open(path) { number, error in mailbox.post(...) }
//   store.submit(batch)                              returns at once
//
// Batches are committed in order on the store's thread; those that wait together share a transaction. A batch is reported when it
// is completely on the disk: LMDB syncs the data first and then writes the page that makes it visible. After an error nothing more
// is committed, and every later batch is reported with that error.

import CLMDB
import Glibc
import Linux
import MVCC
import Primitives

import struct Synchronization.Atomic

package final class LMDBStore: OrderedStore, Sendable {
    /// Called on the store's thread, in order. All batches up to the number are durable, or will never be if there is an error.
    package typealias Completion = @Sendable (_ number: UInt64, _ error: StoreError?) -> Void

    /// Called on the store's thread.
    package typealias DefragmentationCompletion = @Sendable (DefragmentationError?) -> Void

    package let path: String
    private let committer: Committer
    private let thread: BackgroundThread

    /// Creates an empty store. A crash leaves either no store or a complete one.
    package static func create(_ path: String, sums: Bool = true) throws(StoreError) {
        let load = try BulkLoad(path, sums: sums)
        try load.finish()
    }

    package static func exists(_ path: String) -> Bool {
        var status = stat()
        return unsafe stat(path, &status) == 0
    }

    /// False also for a store that cannot be opened.
    package static func lacksChecksums(_ path: String) -> Bool {
        guard let environment = try? LMDBEnvironment(path, mapBytes: StoreOptions().mapBytes, creating: false) else { return false }
        return !environment.hasChecksums
    }

    package static func open(
        _ path: String, _ options: StoreOptions = StoreOptions(), completion: @escaping Completion = { _, _ in }
    ) throws(StoreError) -> LMDBStore {
        let environment = try LMDBEnvironment(path, mapBytes: options.mapBytes, creating: false, damage: options.damage)
        return LMDBStore(path, Committer(environment, options, completion))
    }

    /// Removes what an interrupted defragmentation has left. The caller must hold the lock of the data directory.
    package static func removeUnfinishedCopy(_ path: String) throws(StoreError) { try Defragmentation.removeCopy(in: path) }

    /// Validates the free list and the list of tables. Ordinary reads never traverse them completely, and LMDB aborts during a commit if
    /// they are damaged. The store must have no writer.
    package static func checkBookkeeping(_ path: String) throws(StoreError) {
        let pages = try StorePages(path + "/" + LMDBEnvironment.dataFile, bypassingCache: false)
        do throws(PageDamage) {
            let mark = try pages.newestCompleteMetaPage()
            _ = try pages.freePages(mark)
            _ = try pages.tables(mark)
        } catch { throw .damaged(path: path, what: "\(error)") }
    }

    private init(_ path: String, _ committer: Committer) {
        self.path = path
        self.committer = committer
        committer.noteSizes()
        thread = BackgroundThread(name: "store") { committer.run() }
    }

    /// Commits submitted batches, then closes the store. No view may exist any more.
    deinit {
        committer.queue.close()
        thread.join()
    }

    package func view() -> any StoreView {
        do { return try LMDBView(committer.environment) } catch {
            // This only fails without memory or without free reader slots.
            unreachable("\(error)")
        }
    }

    /// Like `view`, but first waits up to 100 ms if the map must grow. For threads that open views back to back, which would otherwise
    /// never leave the store without readers.
    package func viewAfterGrowth() -> any StoreView {
        var timeout = 100
        while timeout > 0, committer.waitsForReaders.load(ordering: .relaxed) {
            usleep(1000)
            timeout -= 1
        }
        return view()
    }

    /// Like `view`, but returns nil while the map is waiting to grow. For callers that have a fallback.
    package func viewUnlessGrowing() -> (any StoreView)? { committer.waitsForReaders.load(ordering: .relaxed) ? nil : view() }

    package func submit(_ batch: StoreBatch) {
        committer.queuedBytes.add(batch.memoryBytes, ordering: .relaxed)
        committer.queue.push(.batch(batch))
    }

    /// Repacks everything submitted so far into a new file, while commits and reads go on. A request that arrives during a pass is
    /// served by the next one.
    package func defragment(_ done: @escaping DefragmentationCompletion) { committer.queue.push(.defragment(done)) }

    /// Fails all requests for defragmentation. Call this and `waitUntilCommitted` before moving the directory or calling `saveIndex`.
    package func cancelDefragmentation() { committer.queue.push(.cancelDefragmentation) }

    /// Releases the pages of the file that were read into memory. Runs on the store's thread.
    package func releaseMappedPages() { committer.queue.push(.releaseMappedPages) }

    /// Frees memory on the store's thread, between two commits. An additional thread could compete with the member's thread for a CPU.
    package func free(_ memory: consuming RetiredBuffers) { committer.queue.push(.free(RetiredBuffersBox(memory))) }

    /// Reports how long each commit took, in nanoseconds. The observer is called on the store's thread.
    package func observeCommits(_ observer: @escaping @Sendable (UInt64) -> Void) {
        committer.commitObserver.withLock { $0.observe = observer }
    }

    /// Blocks until everything submitted so far is committed or has failed.
    package func waitUntilCommitted() { committer.queue.waitUntilDone() }

    // MARK: The saved index

    /// Saves what `body` writes as the index for the next start. No batch may be pending.
    package func saveIndex(_ body: (any SavedIndexWriter) -> Void) throws(StoreError) {
        let file = try beginIndex()
        body(file)
        try file.finish()
        try committer.use(file)
    }

    /// Creates the file for an index that is saved while the store is in use. Any thread may write it, and must then call `finish`.
    package func beginIndex() throws(StoreError) -> IndexFile { try IndexFile.create(path) }

    /// Adopts a saved index and maintains it from then on. Everything up to the saved revision must have been submitted. Calls `done` on
    /// the store's thread.
    package func use(_ index: IndexFile, _ done: @escaping @Sendable (StoreError?) -> Void) { committer.queue.push(.index(index, done)) }

    package func savedIndex() -> SavedIndexFile? {
        // Errors are ignored, because the index can always be rebuilt from the revisions.
        guard let number = try? SavedIndexRecord.number(environment), let file = IndexFile.open(path, number: number),
            let forgotten = try? SavedIndexRecord.compactedTombstones(environment)
        else { return nil }
        return SavedIndexFile(file, forgotten: forgotten)
    }

    /// Makes the next start rebuild the index from all revisions. The store must not be open.
    package static func removeSavedIndex(_ path: String) { IndexFile.remove(path) }

    package func keepSavedIndex() -> Bool {
        guard IndexFile.byteCount(path) >= committer.options.keptIndexBytesMin, let number = try? SavedIndexRecord.number(environment)
        else {
            return false
        }
        committer.index.withLock { $0 = .kept(number) }
        return true
    }

    package var committedBatch: UInt64 { committer.committed.load(ordering: .acquiring) }
    /// Never less than the used size, however well the file system compresses.
    package var allocatedBytes: Int { max(committer.allocated.load(ordering: .relaxed), usedBytes) }
    package var openReads: Int { committer.environment.openReads }
    package var usedBytes: Int { committer.used.load(ordering: .relaxed) }

    /// The size of freed pages that cannot be reused yet, because a reader still holds an older transaction.
    package var pinnedBytes: Int { committer.pinnedBytes }

    /// How much memory the uncommitted batches take.
    package var waitingBytes: Int { committer.queuedBytes.load(ordering: .relaxed) }

    /// Too many batches are waiting. Apply no more entries until some are committed.
    package var isBacklogged: Bool { committer.isBacklogged }

    var environment: LMDBEnvironment { committer.environment }

    /// Whether its records have checksums.
    package var hasChecksums: Bool { environment.hasChecksums }

    /// The corruption that reads have detected since the store was opened.
    package var damage: [StoreDamage] { environment.damage.seen }

    /// Returns a scrubber, which verifies the store while it is in use.
    package func scrub() throws(StoreError) -> StoreScrub { try StoreScrub(environment) }

    /// The error that stopped the store; nil while it works.
    package var failure: StoreError? { committer.failure.withLock { $0 } }

    /// The last committed state as a file that etcd's tools can restore; see `SnapshotImage`. Without `digest` it is only the
    /// database, as members send it to each other.
    package func snapshot(digest: Bool = true) throws(StoreError) -> SnapshotImage {
        try SnapshotImage(committer.environment, hashes: digest)
    }
}

/// The defragmentation requests of a store. It belongs to the store's thread.
private struct DefragmentationRequests {
    var pass: Defragmentation?
    /// Called when `pass` ends.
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

private enum Task: Sendable {
    case batch(StoreBatch)
    case defragment(LMDBStore.DefragmentationCompletion)
    case cancelDefragmentation
    case releaseMappedPages
    case free(RetiredBuffersBox)
    case index(IndexFile, _ done: @Sendable (StoreError?) -> Void)
}

/// Holds buffers for the store's thread to take out and free, whichever thread releases the task last.
private final class RetiredBuffersBox: Sendable {
    let memory: Mutex<RetiredBuffers?>

    init(_ memory: consuming RetiredBuffers) { self.memory = Mutex(memory) }
}

/// A closure must not be the value of a mutex itself: each `withLock` would wrap it in further thunks, until calling it overflows
/// the stack.
private struct CommitObserver {
    var observe: (@Sendable (UInt64) -> Void)?
}

/// The store's thread.
private final class Committer: Sendable {
    /// Replaced by a defragmentation. Readers that began earlier keep the previous one.
    private let current: Mutex<LMDBEnvironment>
    let queue = BlockingQueue<Task>()
    let queuedBytes = Atomic<Int>(0)
    let committed = Atomic<UInt64>(0)
    let allocated = Atomic<Int>(0)
    let used = Atomic<Int>(0)
    /// As of the last commit: the size of the pages that cannot be reused, and the ID of the read transaction that pins them.
    private let pinned = Atomic<Int>(0)
    private let pinnedState = Atomic<Int>(0)
    let index = Mutex(SavedIndexRecord.State.unused)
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

    /// Queried for every write. Without pinned pages it costs one atomic load.
    var pinnedBytes: Int {
        let bytes = pinned.load(ordering: .relaxed)
        guard bytes > 0, let oldest = environment.oldestReader, oldest <= pinnedState.load(ordering: .relaxed) else { return 0 }
        return bytes
    }

    func noteSizes() {
        // The sizes are only reported, so a failure is harmless.
        guard let txn = unsafe try? environment.begin(write: false) else { return }
        unsafe used.store(environment.usedBytes(txn), ordering: .relaxed)
        unsafe mdb_txn_abort(txn)
        allocated.store(environment.allocatedBytes(), ordering: .relaxed)
    }

    func run() {
        var requests = DefragmentationRequests()
        // Closing a replaced file frees all its blocks, which can take seconds. That must not happen on a reader's thread.
        var replaced: [LMDBEnvironment] = []
        while let tasks = nextTasks(isBusy: !requests.isEmpty, isPolling: !replaced.isEmpty) {
            var batches: [StoreBatch] = []
            for task in tasks {
                switch task {
                case .batch(let batch): batches.append(batch)
                case .defragment(let done): requests.waiting.append(done)
                case .cancelDefragmentation: requests.cancel()
                // Only this thread moves the map, so its address cannot change now.
                case .releaseMappedPages: MappedPages.release(of: environment.path + "/" + LMDBEnvironment.dataFile, .data)
                case .free(let spent): spent.memory.withLock { $0 = nil }
                case .index(let file, let done):
                    commitAll(batches, copyingTo: requests.pass)
                    batches = []
                    done(begin(file))
                }
            }
            commitAll(batches, copyingTo: requests.pass)
            if !requests.isEmpty { defragmentSlice(&requests, &replaced) }
            for i in replaced.indices.reversed() where isKnownUniquelyReferenced(&replaced[i]) { replaced.remove(at: i) }
        }
        requests.cancel()
    }

    private func nextTasks(isBusy: Bool, isPolling: Bool) -> [Task]? {
        isBusy ? queue.takeAll(atMost: 0) : isPolling ? queue.takeAll(atMost: 100_000_000) : queue.takeAll()
    }

    private func commitAll(_ batches: [StoreBatch], copyingTo pass: Defragmentation?) {
        var rest = batches[...]
        while !rest.isEmpty {
            let group = rest.prefix(groupCount(rest))
            rest = rest.dropFirst(group.count)
            finish(group)
        }
        // If a commit has failed, the pass ends before its next slice.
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
        noteSizes()
        requests.endPass(nil)
    }

    /// How many batches fit into one transaction; at least one.
    private func groupCount(_ batches: ArraySlice<StoreBatch>) -> Int {
        var operations = 0
        var count = 0
        for batch in batches {
            operations += batch.operations.count
            if count > 0, operations > options.operationsPerCommitMax { break }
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
                if new.isDamage { environment.damage.found(StoreDamage(environment.path, what: "\(new)")) }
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
        pinnedState.store(state, ordering: .relaxed)
        // Grow the map early, while there are no readers, so that commits rarely find it full.
        allocated.store(environment.allocatedBytes(), ordering: .relaxed)
        if environment.extentBytes() > environment.mapBytes / 2 { _ = try environment.grow() }
    }

    // MARK: The saved index

    private func begin(_ file: IndexFile) -> StoreError? {
        if let failure = failure.withLock({ $0 }) { return failure }
        do throws(StoreError) {
            try use(file)
            return nil
        } catch {
            // The saved index is optional, but after any failed commit the store must not be written again. A full map is the exception: it
            // grows with the next batch.
            if case .failed(call: "commit", _, let code) = error, code != MDB_MAP_FULL { failure.withLock { $0 = error } }
            return error
        }
    }

    func use(_ file: IndexFile) throws(StoreError) {
        try file.publish(in: environment.path)
        try SavedIndexRecord.begin(file.number, environment)
        index.withLock { $0 = .kept(file.number) }
    }

    private func noteIndex(_ txn: OpaquePointer, _ forgotten: Bytes) -> Int32 {
        let state = index.withLock { state in
            defer { if case .unused = state { state = .none } }
            return state
        }
        if case .unused = state { IndexFile.remove(environment.path) }
        return unsafe SavedIndexRecord.note(state, forgotten: forgotten, environment, txn)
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
        let marked = unsafe noteIndex(txn, forgotten)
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
        let code = unsafe mdb_txn_commit(txn)
        if code == MDB_SUCCESS {
            let took = Clock.monotonic() - start
            commitObserver.withLock { $0 }.observe?(took)
            used.store(size, ordering: .relaxed)
            if case .fail(let errno) = Failpoint.storeCommitted.hit() { return errno }
        }
        return code
    }

    /// Doubles a full map. Waits for the readers, which finish at the end of their loop iteration.
    private func grow() throws(StoreError) {
        if case .fail(let errno) = Failpoint.storeGrow.hit() {
            throw .failed(call: "grow", path: environment.path, code: errno)
        }
        waitsForReaders.store(true, ordering: .relaxed)
        defer { waitsForReaders.store(false, ordering: .relaxed) }
        while try !environment.grow() { usleep(1000) }
    }
}
