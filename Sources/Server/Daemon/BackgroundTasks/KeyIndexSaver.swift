// Periodically saves the key index of a large store, so that a start after a crash need not read all revisions. The main thread walks the
// keys in small steps, and a worker writes them to a file (`MVCC/IncrementalKeyIndexFormat`). A million keys take one or two seconds, and
// at most a fifth of the main thread's time.

import LMDB
import Linux
import MVCC
import Primitives
import Replica
import StateMachine

final class KeyIndexSaver {
    /// The index is saved after this many new revisions. Each million revisions that it does not cover adds two seconds to startup.
    static let revisionsMin = 2_000_000
    /// A smaller index (under about a million keys) of a small store is not saved, because it can be rebuilt within a second.
    static let bytesMin = 60 << 20
    private static let pollInterval: UInt64 = 1_000_000_000
    /// The number of keys saved per step, which takes 0.1 to 0.2 ms.
    private static let keysInStep = 1_000
    private static let pause: UInt64 = 1_000_000
    private static let portionBytes = 1 << 20
    /// The retry delay after an error, which is probably a full disk.
    private static let retryDelay: UInt64 = 600_000_000_000

    private final class Job {
        let file: SavedKeyIndexFile
        let store: LMDBStore
        let state: StateMachine
        var walk: KeyIndexSaveCursor
        let began: UInt64

        init(_ member: Replica) throws(StoreError) {
            (store, state, began) = (member.store.lmdb, member.state, member.loop.now)
            file = try store.beginIndex()
            walk = state.kv.beginIndexSave()
        }
    }

    private let member: Replica
    private let revisionsMin: Int
    private let bytesMin: Int
    private let report: (String, [(String, String)]) -> Void
    private let worker = Worker(name: "index", isLowPriority: true)

    init(
        _ member: Replica, revisionsMin: Int = revisionsMin, bytesMin: Int = bytesMin,
        _ report: @escaping (String, [(String, String)]) -> Void
    ) {
        self.member = member
        self.revisionsMin = revisionsMin
        self.bytesMin = bytesMin
        self.report = report
        schedule(Self.pollInterval)
    }

    private func schedule(_ time: UInt64) { member.loop.schedule(after: time) { [weak self] in self?.saveIfDue() } }

    private func saveIfDue() {
        guard !member.isStopped else { return }
        let kv = member.state.kv
        // Require one new revision per four keys, so that saving the index costs less disk I/O than writing those revisions did.
        guard !member.isInstalling, kv.indexUsedBytes >= bytesMin || member.store.isSlowToScan,
            kv.unsavedRevisions >= max(revisionsMin, kv.keyCount / 4)
        else {
            return schedule(Self.pollInterval)
        }
        guard let free = DiskSpace.freeBytes(member.store.lmdb.path), free >= 2 * UInt64(kv.indexAllocatedBytes) else {
            return schedule(Self.retryDelay)
        }
        do throws(StoreError) { step(try Job(member)) } catch { failed(error) }
    }

    private func failed(_ error: StoreError) {
        report("cannot save the index, so a start after a crash reads the whole store", [("error", "\(error)")])
        schedule(Self.retryDelay)
    }

    /// Returns false, and abandons the job, if the member has stopped or a snapshot has replaced the store.
    private func isStillValid(_ job: Job) -> Bool {
        if !member.isStopped, !member.isInstalling, member.store === job.store { return true }
        job.file.discard()
        if !member.isStopped { schedule(Self.pollInterval) }
        return false
    }

    private func step(_ job: Job) {
        guard isStillValid(job) else { return }
        job.state.saveIndex(&job.walk, keysMost: Self.keysInStep)
        guard job.walk.isFinished || job.walk.bytesReady >= Self.portionBytes else {
            member.loop.schedule(after: Self.pause) { [weak self] in self?.step(job) }
            return
        }
        let (portions, file, isLast) = (job.walk.takeChunks(), job.file, job.walk.isFinished)
        worker.run(
            member.loop,
            { () -> Result<Void, StoreError> in
                portions.write(to: file)
                do throws(StoreError) { return .success(isLast ? try file.finish() : ()) } catch { return .failure(error) }
            }
        ) { [weak self] result in
            if case .failure(let error) = result { self?.failed(error) } else if isLast { self?.activate(job) } else { self?.step(job) }
        }
    }

    /// Activates the saved index, after committing the changes that were made to the store while it was being written.
    private func activate(_ job: Job) {
        guard isStillValid(job) else { return }
        guard !member.storeWriter.isSuspended else {
            member.loop.schedule(after: Self.pause) { [weak self] in self?.activate(job) }
            return
        }
        member.storeWriter.submit(force: true)
        let ended = LoopCallback<StoreError?>(member.loop)
        ended.handler = { [weak self] in self?.end(job, $0) }
        job.store.use(job.file) { ended($0, isLast: true) }
    }

    private func end(_ job: Job, _ error: StoreError?) {
        if let error { return failed(error) }
        guard !member.isStopped else { return }
        job.state.kv.didSaveIndex(job.walk)
        report(
            "saved the index for the next start",
            [
                ("keys", "\(job.state.kv.keyCount)"), ("revision", "\(job.walk.revision)"),
                ("took", "\((member.loop.now &- job.began) / 1_000_000)ms"),
            ])
        schedule(Self.pollInterval)
    }
}
