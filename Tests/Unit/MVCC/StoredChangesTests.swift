// History read from the store for backups equals what really happened.

import Primitives
import Protobuf
import Testing

@testable import MVCC

@Suite struct StoredChangesTests {
    private struct ReportedChange: Equatable {
        var main: Int64
        var isDelete: Bool
        var pair: Pair
    }

    private func decodeChanges(_ records: [UInt8]) throws -> [ReportedChange] {
        var (found, at) = ([ReportedChange](), 0)
        while at < records.count {
            let isDelete = records[at] == 0x44
            #expect(isDelete || records[at] == 0x50)
            var (length, shift) = (0, 0)
            repeat {
                at += 1
                length |= Int(records[at] & 0x7f) << shift
                shift += 7
            } while records[at] >= 0x80
            at += 1
            let pair = Pair(encoded: Array(records[at..<at + length]))
            at += length
            found.append(ReportedChange(main: pair.mod, isDelete: isDelete, pair: pair))
        }
        return found
    }

    @Test(arguments: 0..<12 as Range<UInt64>)
    func `every stored change is returned once, in order, in whole revisions`(seed: UInt64) throws {
        var run = try StoreRun(seed: seed)
        var (next, seen): (Int64, [ReportedChange]) = (1, [])
        var lost: Int64 = 0
        for turn in 0..<200 {
            switch Int.random(in: 0..<20, using: &run.random) {
            case 0: run.compact()
            case 1..<4: run.store.compactionStep(budget: 5)
            case 4..<7: run.disk.submit(run.store.takeBatch())
            case 7..<10:
                run.disk.commit(1)
                run.store.batchCommitted(run.disk.committedBatch)
            default: run.write()
            }
            if turn == 199 {
                run.disk.submit(run.store.takeBatch())
                run.disk.commit()
                run.store.batchCommitted(run.disk.committedBatch)
            } else if turn % 7 != 0 {
                continue
            }
            var isMore = true
            while isMore {
                let found = ChangeHistoryChunk(from: next, run.disk.view(), bytesMax: 60)
                isMore = found.isMore
                if found.compacted > 0 {
                    #expect(found.records.isEmpty && found.compacted > next, "seed \(seed)")
                    // Like a watcher, from where history begins.
                    (next, lost, seen) = (found.compacted, found.compacted, [])
                    isMore = true
                    continue
                }
                seen += try decodeChanges(found.records)
                #expect(found.last >= next - 1 && seen.last?.main ?? found.last <= found.last, "seed \(seed)")
                next = found.last + 1
            }
        }
        let wanted = run.model.changes.filter { $0.main >= lost }.map { change in
            var pair = change.pair
            if change.isDelete { pair.mod = change.main }
            return ReportedChange(main: change.main, isDelete: change.isDelete, pair: pair)
        }
        #expect(seen == wanted, "seed \(seed)")
    }
}
