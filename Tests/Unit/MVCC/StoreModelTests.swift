// Runs random operations on the store and on the model: writes, deletions, ranges with every option, history, compaction in small
// steps, batches that become durable late, restarts, and power failures at any moment.

import TestSupport
import Testing

@testable import MVCC
@testable import Primitives

@Suite struct StoreModelTests {
    @Test(arguments: TestScale.seeds(0..<60, quicklyEvery: 10))
    func `the store behaves like the model`(seed: UInt64) throws {
        var run = try StoreRun(seed: seed)
        for _ in 0..<400 { try run.step() }
        try run.checkEverything()
    }
}

struct StoreRun {
    var random: SeededRandom
    let seed: UInt64
    var disk = InMemoryStore()
    var store: KeyValueStore
    var model = StoreModel()
    var keys: [[UInt8]]
    /// An index that is being saved while the store keeps running.
    var saving: (walk: KeyIndexSaveCursor, file: InMemorySavedKeyIndex)?

    init(seed: UInt64) throws {
        self.seed = seed
        random = SeededRandom(seed: seed)
        disk.holdsCommits = true
        store = try KeyValueStore(disk)
        store.diskStalls.check = Self.stallCheck(seed)
        // Few keys so that operations often collide; many so that tree nodes split and merge.
        let count = seed % 3 == 0 ? 400 : 12
        var random = random.fork()
        keys = (0..<count).map { i in
            let length = Int.random(in: 1...(i % 7 == 0 ? 40 : 4), using: &random)
            return (0..<length).map { _ in UInt8.random(in: 0x61...0x66, using: &random) }
        }
        keys.append([0])
        keys.append([0xff, 0xff])
    }

    /// For some seeds reads stop early, as they do when records come from the disk.
    private static func stallCheck(_ seed: UInt64) -> () -> Bool {
        var random = SeededRandom(seed: seed)
        return { seed % 4 == 2 && random.chance(1, in: 2) }
    }

    mutating func key() -> [UInt8] { keys.randomElement(using: &random)! }

    /// Some values share a prefix that is longer than the one that sorting keeps.
    mutating func value() -> [UInt8] {
        let common = [UInt8](repeating: 0x42, count: random.chance(1, in: 3) ? 28 : 0)
        return common + (0..<Int.random(in: 0...20, using: &random)).map { _ in [0, 0x41, 0x42, 0x43].randomElement(using: &random)! }
    }

    mutating func end(_ key: [UInt8]) -> [UInt8] {
        switch Int.random(in: 0..<6, using: &random) {
        case 0: [0]
        case 1: []
        case 2: [key[0] &+ 1]
        default: self.key()
        }
    }

    mutating func step() throws {
        switch Int.random(in: 0..<100, using: &random) {
        case 0..<45: write()
        case 45..<70: try range()
        case 70..<75: try publishedRange()
        case 75..<78: compact()
        case 78..<83: store.compactionStep(budget: Int.random(in: 1...8, using: &random))
        case 83..<89: disk.submit(store.takeBatch())
        case 89..<94:
            disk.commit(Int.random(in: 1...3, using: &random))
            store.batchCommitted(disk.committedBatch)
        case 94: store.releaseView()
        case 95: save()
        case 96: try restart(clean: random.chance(1, in: 2))
        case 97: try hash()
        case 98: try random.chance(1, in: 2) ? cursor() : readOnlyTxn()
        default: try chunks()
        }
        store.index.verify()
    }

    /// Reads while a write transaction is suspended. The model must be a copy from before that transaction.
    private mutating func readFromOutside() {
        store.hidesUncommitted = true
        defer { store.hidesUncommitted = false }
        do {
            try range()
            let key = key()
            #expect(store.current(key.rawSpan)?.modRevision == model.get(key, nil)?.mod, "seed \(seed)")
            if random.chance(1, in: 4) { try cursor(writes: false) }
            if random.chance(1, in: 8) { try hash(writes: false) }
        } catch { Issue.record("\(error), seed \(seed)") }
    }

    mutating func write() {
        var others = random.chance(1, in: 4) ? self : nil
        others?.random = random.fork()
        store.beginWrite()
        var sub: Int64 = 0
        for _ in 0..<Int.random(in: 1...4, using: &random) {
            let key = key()
            if random.chance(3, in: 4) {
                let value = value()
                let lease: Int64 = random.chance(1, in: 4) ? Int64.random(in: -2...9, using: &random) : 0
                let before = model.get(key, nil)
                switch Int.random(in: 0..<6, using: &random) {
                case 0:
                    do throws(KeyValueError) {
                        try store.putKeepingValue(key.rawSpan, lease: lease)
                        #expect(before != nil, "seed \(seed)")
                        model.put(key, before!.value, lease, sub: sub)
                    } catch {
                        #expect(before == nil && error == .keyNotFound, "seed \(seed)")
                        continue
                    }
                case 1:
                    do throws(KeyValueError) {
                        try store.putKeepingLease(key.rawSpan, value.rawSpan)
                        #expect(before != nil, "seed \(seed)")
                        model.put(key, value, before!.lease, sub: sub)
                    } catch {
                        #expect(before == nil && error == .keyNotFound, "seed \(seed)")
                        continue
                    }
                default:
                    store.put(key.rawSpan, value.rawSpan, lease: lease)
                    model.put(key, value, lease, sub: sub)
                }
                sub += 1
            } else {
                let end = random.chance(1, in: 2) ? [] : end(key)
                var previous: [UInt8] = []
                #expect(store.listPrevious(key.rawSpan, end.rawSpan, field: 0x12, into: &previous) == nil, "seed \(seed)")
                var (deletion, budget) = (RangeDeletion(), KeyBudget(1))
                while !store.deleteRange(key.rawSpan, end.rawSpan, resuming: &deletion, budget: &budget) {
                    others?.readFromOutside()
                    budget = KeyBudget(Int.random(in: 1...5, using: &random))
                }
                let count = deletion.count
                let doomed = model.delete(key, end, sub: sub)
                #expect(Pair.list(previous) == doomed, "seed \(seed)")
                #expect(count == doomed.count, "seed \(seed)")
                sub += Int64(count)
            }
            others?.readFromOutside()
            if random.chance(1, in: 3) {
                // Reads inside the transaction see it.
                let key = self.key()
                let value = store.keyValue(key.rawSpan, at: .max)
                #expect(value.map { Pair(encoded: $0) } == model.get(key, nil), "seed \(seed)")
            }
        }
        let changed = store.endWrite()
        #expect(changed == (sub > 0), "seed \(seed)")
        if changed { model.current += 1 }
        #expect(store.currentRevision == model.current, "seed \(seed)")
        #expect(store.changes.count == Int(sub), "seed \(seed)")
        for (change, expected) in zip(store.changes, model.changes.suffix(Int(sub))) {
            store.withChange(change) { key, stored in
                #expect([UInt8](key) == expected.pair.key)
                #expect([UInt8](stored) == expected.pair.encoded)
                #expect(change.isDelete == expected.isDelete)
            }
        }
    }

    mutating func revision() -> Int64 {
        random.chance(1, in: 2) ? 0 : Int64.random(in: -1...model.current + 1, using: &random)
    }

    func expectedError(_ revision: Int64) -> KeyValueError? {
        if revision > model.current { return .future }
        if revision > 0 && revision < model.compacted { return .compacted }
        return nil
    }

    mutating func range() throws {
        let key = key()
        let end = end(key)
        let options = options()
        var bytes: [UInt8] = []
        let result: RangeResult
        do throws(KeyValueError) {
            result = try store.range(key.rawSpan, end.rawSpan, options, into: &bytes)
        } catch {
            #expect(error == expectedError(options.revision), "seed \(seed)")
            return
        }
        #expect(expectedError(options.revision) == nil, "seed \(seed)")
        compare(Pair.list(bytes), result, key, end, options)
    }

    /// Reads like another thread: locates pairs in the published view, and reads them after changes. The view stays published for the next
    /// step.
    mutating func publishedRange() throws {
        let key = key()
        let end = end(key)
        var options = options()
        if random.chance(3, in: 4) { (options.revision, options.order, options.target) = (0, .none, .key) }
        store.retractIndex()
        let state = { [unowned store] in [store.currentRevision, Int64(store.index.count), Int64(store.pendingRevisions)] }
        let (before, seed) = (state(), seed)
        let shown = store.publishIndex { #expect(state() == before, "hidden before anything changes, seed \(seed)") }
        var pairs = KeyValueReadBatch()
        guard let result = shown.find(key.rawSpan, end.rawSpan, options, into: &pairs) else {
            return #expect(options.visitsAll || model.pairs(key, end, nil).count > 100, "seed \(seed)")
        }
        let (view, then) = (disk.view(), self)
        if random.chance(1, in: 2) { for _ in 0..<5 { mutateRandomly() } }
        var bytes: [UInt8] = []
        pairs.read(view, into: &bytes)
        #expect(shown.revision == then.model.current, "seed \(seed)")
        then.compare(Pair.list(bytes), result, key, end, options)
    }

    /// Random range options.
    mutating func options() -> RangeOptions {
        var options = RangeOptions()
        options.revision = revision()
        if random.chance(1, in: 2) { options.limit = Int64.random(in: -1...6, using: &random) }
        if random.chance(1, in: 2) {
            options.order = [.none, .ascend, .descend].randomElement(using: &random)!
            options.target = [.key, .version, .create, .mod, .value].randomElement(using: &random)!
        }
        options.keysOnly = random.chance(1, in: 5)
        options.countOnly = random.chance(1, in: 8)
        if random.chance(1, in: 4) {
            func bound(_ random: inout SeededRandom) -> Int64 {
                random.chance(1, in: 2) ? 0 : Int64.random(in: 1...model.current, using: &random)
            }
            options.minModRevision = bound(&random)
            options.maxModRevision = bound(&random)
            options.minCreateRevision = bound(&random)
            options.maxCreateRevision = bound(&random)
        }
        return options
    }

    func compare(_ found: [Pair], _ result: RangeResult, _ key: [UInt8], _ end: [UInt8], _ options: RangeOptions) {
        let comment: Comment = "seed \(seed) revision \(model.current) \(options)"
        let all = model.pairs(key, end, options.revision > 0 ? options.revision : nil)
        #expect(result.count == Int64(all.count), comment)
        if options.countOnly {
            #expect(found.isEmpty && !result.more, comment)
            return
        }
        var expected = all
        let limit = options.limit > 0 ? Int(options.limit) : Int.max
        let reorders = options.order == .descend || (options.order == .ascend && options.target != .key)
        if !reorders && !options.filters && limit != .max { expected = Array(expected.prefix(limit + 1)) }
        expected = expected.filter {
            (options.maxModRevision == 0 || $0.mod <= options.maxModRevision)
                && (options.minModRevision == 0 || $0.mod >= options.minModRevision)
                && (options.maxCreateRevision == 0 || $0.create <= options.maxCreateRevision)
                && (options.minCreateRevision == 0 || $0.create >= options.minCreateRevision)
        }
        func precedes(_ a: Pair, _ b: Pair) -> Bool {
            switch options.target {
            case .key: StoreModel.less(a.key, b.key)
            case .version: a.version < b.version
            case .create: a.create < b.create
            case .mod: a.mod < b.mod
            case .value: StoreModel.less(a.value, b.value)
            }
        }
        expected.sort { options.order == .descend ? precedes($1, $0) : precedes($0, $1) }
        #expect(result.more == (expected.count > limit), comment)
        let candidates = expected
        expected = Array(expected.prefix(limit))
        #expect(found.count == expected.count && result.pairs == found.count, comment)
        for (a, b) in zip(found, expected) {
            // Pairs with equal sort keys may come in any order, so check only the rank and that the pair is a candidate.
            guard let original = candidates.first(where: { $0.key == a.key }) else {
                Issue.record("\(a) is not in the range: \(comment)")
                continue
            }
            #expect(!precedes(original, b) && !precedes(b, original), comment)
            var wanted = original
            if options.keysOnly {
                wanted.value = []
            }
            #expect(a == wanted, comment)
        }
        #expect(Set(found.map(\.key)).count == found.count, comment)
    }

    mutating func cursor(writes: Bool = true) throws {
        let key = key()
        let end = end(key)
        var options = RangeOptions()
        options.revision = random.chance(1, in: 2) ? 0 : Int64.random(in: 0...model.current, using: &random)
        if random.chance(1, in: 2) { options.limit = Int64.random(in: 1...9, using: &random) }
        guard expectedError(options.revision) == nil else { return }
        let pinned = options.revision == 0 ? model.current : options.revision
        let expected = model.pairs(key, end, pinned)
        var cursor = try store.openRange(key.rawSpan, end.rawSpan, options)
        var bytes: [UInt8] = []
        while !cursor.isFinished {
            try store.read(&cursor, keysMax: Int.random(in: 1...4, using: &random), weightMax: 1_000, into: &bytes)
            if writes, random.chance(1, in: 3) { write() }
            if writes, random.chance(1, in: 30) { compact() }
        }
        let limit = options.limit > 0 ? Int(options.limit) : Int.max
        #expect(Pair.list(bytes) == Array(expected.prefix(limit)), "seed \(seed)")
        #expect(cursor.count == Int64(expected.count), "seed \(seed)")
        #expect(cursor.more == (expected.count > limit), "seed \(seed)")
    }

    mutating func compact() {
        let revision = Int64.random(in: model.compacted - 1...model.current + 1, using: &random)
        do throws(KeyValueError) {
            try store.compact(revision)
            #expect(revision > model.compacted && revision <= model.current, "seed \(seed)")
            model.compacted = revision
        } catch {
            #expect(error == (revision > model.current ? .future : .compacted), "seed \(seed)")
        }
    }

    mutating func hash(writes: Bool = true) throws {
        let low = max(model.compacted, 1)
        let revision = random.chance(1, in: 3) ? 0 : Int64.random(in: low...model.current, using: &random)
        var job = try store.beginHash(revision)
        let hashed = revision == 0 ? model.current : revision
        let expected = StoreHash(hash: model.hash(hashed), compactRevision: model.compacted, revision: hashed)
        while true {
            if let hash = store.hashStep(&job, budget: Int.random(in: 1...20, using: &random)) {
                #expect(hash == expected, "seed \(seed)")
                return
            }
            guard writes else { continue }
            switch Int.random(in: 0..<12, using: &random) {
            case 0: write()
            case 1: disk.submit(store.takeBatch())
            case 2:
                disk.commit(1)
                store.batchCommitted(disk.committedBatch)
            case 3: store.compactionStep(budget: 3)
            case 4 where random.chance(1, in: 4): compact()
            default: break
            }
        }
    }

    /// Starts or continues saving the index.
    mutating func save() {
        var (walk, file) = saving ?? (store.beginIndexSave(), InMemorySavedKeyIndex())
        for _ in 0..<Int.random(in: 1...4, using: &random) where !walk.isFinished {
            store.save(&walk, keysMost: Int.random(in: 1...keys.count, using: &random)) { model.get([UInt8]($0), nil)!.lease }
            if walk.isFinished || random.chance(1, in: 3) { walk.takeChunks().write(to: file) }
        }
        saving = (walk, file)
        guard walk.isFinished else { return }
        disk.submit(store.takeBatch())
        disk.commit()
        disk.saveIndex { for portion in file.portions { $0.write(portion.rawSpan) } }
        store.didSaveIndex(walk)
        saving = nil
        store.batchCommitted(disk.committedBatch)
    }

    mutating func restart(clean: Bool) throws {
        saving = nil
        if clean {
            disk.submit(store.takeBatch())
            disk.commit()
            store.batchCommitted(disk.committedBatch)
            if random.chance(1, in: 2) {
                let leases = model.pairs([0], [0], nil).filter { $0.lease != 0 }.map { (key: $0.key, lease: $0.lease) }
                let store = store
                disk.saveIndex { store.save(leases, to: $0) }
            }
        }
        disk = disk.crashed()
        disk.holdsCommits = true
        var attached: [[UInt8]: Int64] = [:]
        let runsOf = [1, 3, 20, RevisionChunkReader.revisionsPerChunk].randomElement(using: &random)!
        store = try KeyValueStore(disk, runsOf: runsOf) { attached[$0] = $1 }
        store.diskStalls.check = Self.stallCheck(seed)
        if !store.isCompacting { try compareWithAllRevisions() }
        if clean {
            #expect(store.currentRevision == model.current, "seed \(seed)")
            #expect(store.compactedRevision == model.compacted, "seed \(seed)")
        }
        #expect(store.currentRevision <= model.current && store.compactedRevision <= model.compacted, "seed \(seed)")
        model.current = store.currentRevision
        model.compacted = store.compactedRevision
        model.changes.removeAll { $0.main > store.currentRevision }
        var leased: [[UInt8]: Int64] = [:]
        for pair in model.pairs([0], [0], nil) where pair.lease != 0 { leased[pair.key] = pair.lease }
        #expect(attached == leased, "seed \(seed)")
    }

    /// A start from a saved index knows the same as one that reads the whole store.
    private func compareWithAllRevisions() throws {
        let whole = try KeyValueStore(disk.crashed(keepingIndex: false))
        #expect(store.keyCount == whole.keyCount && store.index.count == whole.index.count, "seed \(seed)")
        #expect(
            store.compactor.queues.superseded.count == whole.compactor.queues.superseded.count
                && store.compactor.queues.tombstones.count == whole.compactor.queues.tombstones.count, "seed \(seed)")
        for key in keys {
            let (one, other) = (store.index.find(key.rawSpan), whole.index.find(key.rawSpan))
            guard one != 0, other != 0 else {
                #expect(one == other, "seed \(seed): \(key)")
                continue
            }
            let (entries, others) = (store.index.entries, whole.index.entries)
            #expect(entries.latest(one) == others.latest(other), "seed \(seed)")
            #expect(entries.historyCount(one) == others.historyCount(other), "seed \(seed)")
            for i in 0..<min(entries.historyCount(one), others.historyCount(other)) {
                #expect(entries.historyItem(one, i) == others.historyItem(other, i), "seed \(seed)")
            }
        }
    }

    /// After everything is durable and the compaction finished: each readable revision, and nothing more on the disk.
    mutating func checkEverything() throws {
        // A compaction waits for it.
        saving = nil
        while !store.compactionStep(budget: 5) {}
        disk.submit(store.takeBatch())
        disk.commit()
        store.batchCommitted(disk.committedBatch)
        #expect(store.pendingRevisions == 0, "seed \(seed)")
        for revision in max(model.compacted, 1)...model.current {
            var options = RangeOptions()
            options.revision = revision
            var bytes: [UInt8] = []
            let result = try store.range([0].rawSpan, [0].rawSpan, options, into: &bytes)
            #expect(Pair.list(bytes) == model.pairs([0], [0], revision), "seed \(seed) revision \(revision)")
            #expect(result.count == Int64(model.pairs([0], [0], revision).count), "seed \(seed)")
            #expect(try store.hash(revision).hash == model.hash(revision), "seed \(seed) revision \(revision)")
        }
        let kept = model.changes.filter { change in
            guard change.main <= model.compacted else { return true }
            let newest = model.newest(change.pair.key, model.compacted)!
            return newest.main == change.main && newest.sub == change.sub
                && (!change.isDelete || change.main == model.compacted)
        }
        var stored: [Revision] = []
        disk.view().scan(.key, from: [], to: nil) { key, _ in
            stored.append(RevisionKey.decode(key)!.revision)
            return true
        }
        // The tombstone of a key that was put again in the compacted transaction is removed by the next compaction.
        let extra = Set(stored).subtracting(kept.map { Revision(main: $0.main, sub: $0.sub) })
        for revision in extra {
            let change = model.changes.first { $0.main == revision.main && $0.sub == revision.sub }
            #expect(
                change?.isDelete == true && revision.main == model.compacted, "seed \(seed): \(revision) is not needed")
        }
        #expect(Set(stored).isSuperset(of: kept.map { Revision(main: $0.main, sub: $0.sub) }), "seed \(seed)")
    }
}
