// Transactions whose responses are read in chunks, or whose compares run in slices, respond like those that run at once, byte for byte,
// whatever happens in between.

import Primitives
import Protobuf
import TestSupport
import Testing

@testable import MVCC

extension StoreRun {
    /// A transaction that only reads, at once and in chunks.
    mutating func readOnlyTxn() throws {
        let request = transaction(depth: 1, writes: false).encoded()
        let comment: Comment = "seed \(seed) revision \(model.current)"
        var (whole, bytes) = ([UInt8](), [UInt8]())
        let weight = Int.random(in: 0...3_000, using: &random)
        do throws(KeyValueError) { _ = try store.readOnlyTxn(request.rawSpan, into: &whole) } catch {
            #expect(throws: error, comment) { try store.readOnlyTxn(request.rawSpan, weightMax: weight, into: &bytes) }
            return
        }
        if let rest = try store.readOnlyTxn(request.rawSpan, weightMax: weight, into: &bytes).remainder { try take(rest, &bytes) }
        #expect(bytes == whole, comment)
    }

    /// The response is that of the revision at which the compares began, or began again after a compaction.
    fileprivate mutating func slicedCompares() throws {
        let request = transaction(depth: 1, writes: false, readsHistory: false).encoded()
        let compares = IncrementalCompareEvaluator(request)
        var responses: [Int64: [UInt8]] = [:]
        while true {
            var whole: [UInt8] = []
            _ = try store.readOnlyTxn(request.rawSpan, into: &whole)
            responses[store.currentRevision] = whole
            if compares.step(store, budget: Int.random(in: 1...40, using: &random)) { break }
            if random.chance(1, in: 3) { mutateRandomly() }
        }
        var bytes: [UInt8] = []
        let weight = Int.random(in: 0...3_000, using: &random)
        let rest = try store.readOnlyTxn(request.rawSpan, compares: compares, weightMax: weight, into: &bytes).remainder
        if let rest { try take(rest, &bytes) }
        #expect(bytes == responses[compares.revision], "seed \(seed) revision \(compares.revision) of \(model.current)")
    }

    fileprivate mutating func transaction(depth: Int, writes: Bool, readsHistory: Bool = true) -> TxnRequest {
        func operations(_ run: inout StoreRun) -> [RequestOp] {
            (0..<Int.random(in: 0...4, using: &run.random)).map { _ in
                if depth < 3, run.random.chance(1, in: 5) {
                    return RequestOp(request: .requestTxn(run.transaction(depth: depth + 1, writes: writes, readsHistory: readsHistory)))
                }
                return writes && run.random.chance(1, in: 2) ? run.change() : run.read(inHistory: readsHistory)
            }
        }
        let compares = (0..<Int.random(in: 0...2, using: &random)).map { _ in comparison() }
        return TxnRequest(compare: compares, success: operations(&self), failure: operations(&self))
    }

    /// Most of them hold for many keys.
    private mutating func comparison() -> Compare {
        let (key, revision) = (key(), Int64.random(in: 0...model.current + 20, using: &random))
        let kinds: [(Compare.CompareResult, Compare.CompareTarget, Compare.TargetUnion)] = [
            (.greater, .version, .version(0)), (.less, .mod, .modRevision(revision)), (.less, .create, .createRevision(revision)),
            (.notEqual, .value, .value([0x41])), (.less, .lease, .lease(9)),
        ]
        let (result, target, given) = kinds.randomElement(using: &random)!
        return Compare(result: result, target: target, key: key, targetUnion: given, rangeEnd: end(key))
    }

    private mutating func read(inHistory: Bool) -> RequestOp {
        let (key, options) = (key(), options())
        // Most of them can be read.
        let revision = inHistory && (expectedError(options.revision) == nil || random.chance(1, in: 10)) ? options.revision : 0
        let order: RangeRequest.SortOrder = options.order == .none ? .none : options.order == .ascend ? .ascend : .descend
        return RequestOp(
            request: .requestRange(
                RangeRequest(
                    key: key, rangeEnd: end(key), limit: options.limit, revision: revision, sortOrder: order,
                    sortTarget: [.key, .key, .mod, .value].randomElement(using: &random)!, keysOnly: options.keysOnly,
                    countOnly: options.countOnly, minModRevision: options.minModRevision)))
    }

    private mutating func change() -> RequestOp {
        let (key, wantsPrevious) = (key(), random.chance(2, in: 3))
        if random.chance(5, in: 6) { return RequestOp(request: .requestPut(PutRequest(key: key, value: value(), prevKv: wantsPrevious))) }
        return RequestOp(request: .requestDeleteRange(DeleteRangeRequest(key: key, rangeEnd: end(key), prevKv: wantsPrevious)))
    }
}

@Suite struct LongTxnTests {
    @Test(arguments: TestScale.seeds(0..<30, quicklyEvery: 10))
    func `compares in slices see one revision`(seed: UInt64) throws {
        var run = try StoreRun(seed: seed)
        for _ in 0..<40 {
            for _ in 0..<4 { run.write() }
            try run.slicedCompares()
        }
    }

    /// Two stores get the same transactions. One responds at once; the other's responses are read later, interleaved step by step.
    @Test(arguments: TestScale.seeds(0..<30, quicklyEvery: 10))
    func `what a transaction reads between its own changes can be read later`(seed: UInt64) throws {
        var run = try StoreRun(seed: seed)
        let (late, prompt) = (run.store, try KeyValueStore(InMemoryStore()))
        var open: [(rest: ResponseCursor, size: Int?, bytes: [UInt8], whole: [UInt8])] = []
        var postponed = 0
        func goOn() throws {
            for i in open.indices.reversed() {
                let rest = open[i].rest
                if open[i].size == nil {
                    if try rest.measure(late) { open[i].size = open[i].bytes.count + rest.bytesLeft }
                } else if try rest.next(late, weightMax: Int.random(in: 1...3_000, using: &run.random), into: &open[i].bytes) {
                    let done = open.remove(at: i)
                    #expect(done.bytes == done.whole && done.size == done.whole.count, "seed \(seed)")
                }
            }
        }
        for _ in 0..<200 {
            (run.model.current, run.model.compacted) = (late.currentRevision, late.compactedRevision)
            let request = run.transaction(depth: 1, writes: true).encoded()
            var (whole, bytes) = ([UInt8](), [UInt8]())
            let ranges = TxnRangePolicy(weightMax: Int.random(in: 0...600, using: &run.random))
            // A range at a past revision may be refused, and then both stores refuse it.
            let wanted = try? prompt.txn(request.rawSpan, leaseExists: { _ in true }, into: &whole)
            let outcome = try? late.txn(request.rawSpan, ranges: ranges, leaseExists: { _ in true }, into: &bytes)
            #expect(outcome?.succeeded == wanted?.succeeded && late.currentRevision == prompt.currentRevision, "seed \(seed)")
            if let rest = outcome?.remainder {
                open.append((rest, nil, bytes, whole))
                postponed += 1
            } else {
                #expect(bytes == whole, "seed \(seed)")
            }
            if run.random.chance(1, in: 8), late.currentRevision > late.compactedRevision {
                for store in [late, prompt] { try store.compact(store.currentRevision) }
            }
            late.compactionStep(budget: 20)
            if run.random.chance(1, in: 3) {
                run.disk.submit(late.takeBatch())
                run.disk.commit()
                late.batchCommitted(run.disk.committedBatch)
            }
            try goOn()
        }
        while !open.isEmpty { try goOn() }
        #expect(postponed > 10, "seed \(seed)")
    }
}
