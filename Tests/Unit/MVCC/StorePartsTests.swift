// The parts of the store, each without a KeyValueStore around it.

import Primitives
import Testing

@testable import MVCC

@Suite struct StorePartsTests {
    private let disk = InMemoryStore()
    private let index = KeyIndex()
    private var queues = CompactionQueues()

    /// Revision 2 writes 100 keys, and revision 3 deletes all but the last.
    init() {
        for key in (0..<100).map({ [UInt8($0)] }) { queues.add(index.put(key.rawSpan, Revision(main: 2, sub: Int64(key[0])))) }
        for key in (0..<99).map({ [UInt8($0)] }) { queues.add(index.delete(key.rawSpan, Revision(main: 3, sub: Int64(key[0])))) }
    }

    @Test func `a compactor keeps to its budget, and waits for a pinned revision`() {
        let compactor = Compactor(index, RecordStore(disk), queues: queues, revision: -1, finishedRevision: -1)
        compactor.begin(at: 4, withHash: false)
        withExtendedLifetime(RevisionPin(2, compactor.pinned)) {
            #expect(compactor.deleteStep(budget: 150, savedRevision: .max) == 0 && compactor.isBlocked)
        }
        #expect(compactor.deleteStep(budget: 150, savedRevision: .max) == 150 && compactor.isCompacting)
        #expect(compactor.deleteStep(budget: 150, savedRevision: .max) == 48 && !compactor.isCompacting && index.count == 1)
    }

    @Test func `a hash skips deleted keys in steps`() {
        var (job, steps) = (HashKVJob(3, compacted: -1), 1)
        while job.step(index, RecordStore(disk), budget: 10) == nil { steps += 1 }
        #expect(steps == 10 && job.hasLiveKeys == true)
    }

    @Test func `a record is readable before and after its commit, and the loader finds it`() throws {
        let (records, revision, key) = (RecordStore(disk), Revision(main: 2), [UInt8(1)])
        let place = records.batch.putRevision(revision, key: key.rawSpan, value: key.rawSpan, create: 2, version: 1, lease: 7)
        records.pending.append(.init(revision: revision, isTombstone: false, batch: records.batch.number, stored: place.stored))
        #expect(records.parts(revision).lease == 7)
        disk.submit(records.takeBatch())
        #expect(records.parts(revision).lease == 7)
        _ = records.batchCommitted(disk.committedBatch)
        #expect(records.parts(revision).lease == 7 && records.pending.count == 0)
        var leases: [Bytes: Int64] = [:]
        let loaded = try StoreLoader(disk, runsOf: 1) { leases[$0] = $1 }
        #expect(loaded.currentRevision == 2 && loaded.index.aliveCount == 1 && leases == [key: 7])
    }
}
