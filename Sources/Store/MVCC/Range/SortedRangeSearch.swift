// Finds the pairs of a response that is not sorted by key. Every key of the range must be visited before the first pair is known. There may
// be millions, so the search spans loop iterations, at a revision that its cursor pins. With a small limit only the top pairs so far are
// kept, in order; otherwise all pairs are collected and then sorted.
//
//     step, step, ... until it is done  ->  count, more, pairs 0 ..< pairCount

import Primitives

final class SortedRangeSearch {
    /// A matching pair and its sort key. Kept to 24 bytes, because there may be one for every key in the store.
    private struct SortEntry {
        /// The sort key. When sorting by value it is the position in `values`, or 0 if only the top pairs are kept.
        var rank: Int64
        var version: PackedKeyVersion
    }

    /// Keys in the whole range.
    private(set) var count: Int64 = 0
    private(set) var isDone = false
    private let options: RangeOptions
    private let first: [UInt8]
    /// The key at which the scan resumes.
    private var from: [UInt8]
    private let end: [UInt8]
    private let isOpen: Bool
    private var isCollected = false
    /// The most keys to consider. It is the limit plus one if the request has neither a filter nor an explicit sort order.
    private let seenMax: Int
    private let needsNumbers: Bool
    /// The number of top pairs to keep, which is the limit plus one; nil to keep all.
    private let bestCount: Int?
    private var found: [SortEntry] = []
    private var sorting: IncrementalSort<SortEntry>?
    /// When sorting by value: a prefix of each value.
    private var values = SortKeyPrefixes()
    private let memoryBudget: SortMemoryBudget
    /// Whether the final number of pairs has been charged to `memoryBudget`.
    private var isChargedToBudget = false

    init(_ key: RawSpan, _ end: RawSpan, _ options: RangeOptions, in room: SortMemoryBudget) {
        self.options = options
        self.memoryBudget = room
        first = [UInt8](key)
        from = first
        self.end = [UInt8](end)
        isOpen = KeyIndex.isOpenEnd(end)
        seenMax = options.order != .none || options.filters ? Int.max : options.limit > 0 ? Int(min(options.limit, .max - 1)) + 1 : Int.max
        needsNumbers = options.filters || options.target == .version || options.target == .create
        bestCount = (1...Self.smallLimit).contains(options.limit) ? Int(options.limit) + 1 : nil
    }

    deinit { memoryBudget.release(ObjectIdentifier(self)) }

    /// Charges the collected pairs to the shared memory budget, and throws if it is exceeded, unless collecting is already complete.
    func checkBudget() throws(KeyValueError) {
        guard !isChargedToBudget else { return }
        isChargedToBudget = isCollected
        let hasRoom = memoryBudget.charge(sorting?.elements.count ?? found.count, of: ObjectIdentifier(self))
        if !hasRoom && !isCollected { throw .sortBudgetExceeded }
    }

    /// Up to this limit only the best pairs are kept, by insertion into a sorted list. Above it, all pairs are collected and then sorted.
    private static let smallLimit: Int64 = 1_000

    var more: Bool { found.count > pairCount }
    var pairCount: Int { options.limit > 0 ? min(Int(options.limit), found.count) : found.count }

    /// The pair at position `place` in the sorted response.
    subscript(_ place: Int) -> KeyVersion { found[place].version.version }

    /// Collects or sorts about `budget` more keys. A key whose record must be read from the store counts as 16 or more.
    func step(_ store: KeyValueStore, _ hold: RevisionPin, budget: Int) {
        var budget = budget
        if !isCollected { collect(store, hold, &budget) }
        if isCollected, !isDone, budget > 0 { sort(store, budget) }
    }

    private static let storedCost = 16

    private func collect(_ store: KeyValueStore, _ hold: RevisionPin, _ budget: inout Int) {
        let (index, first, start, end) = (store.index, first, from, end)
        // Deleted keys can be skipped quickly if nothing was written since the search began.
        let isNow = !store.isWriting && hold.revision >= store.currentRevision
        var scan = index.scan(from: start.rawSpan, to: end.rawSpan, isOpen: isOpen)
        // At a past revision, keep scanning beyond the limit, because the total count cannot be taken from the index.
        while count < seenMax || !isNow {
            let ref = isNow ? index.nextAlive(&scan) : index.next(&scan)
            if ref == 0 { return finishCollecting() }
            budget -= 1
            let version = isNow ? index.entries.latest(ref) : index.entries.version(ref, at: hold.revision, changes: hold.changes)
            if let version, !version.isTombstone {
                count += 1
                if count <= seenMax { add(version, store, &budget) }
            }
            if budget <= 0 || store.diskStalls.hasWaitedForDisk() {
                if from == first { reserveCapacity(store) }
                from = [UInt8](index.key(ref)) + [0]
                return
            }
        }
        count = Int64(store.count(from: first.rawSpan, to: end.rawSpan))
        finishCollecting()
    }

    /// Reserves capacity up front, because each reallocation of a long list takes milliseconds.
    private func reserveCapacity(_ store: KeyValueStore) {
        guard bestCount == nil, !options.filters else { return }
        let (first, end) = (first, end)
        let count = min(seenMax, store.count(from: first.rawSpan, to: end.rawSpan))
        found.reserveCapacity(count)
        if options.target == .value { values.reserveCapacity(for: count) }
    }

    private func add(_ found: KeyVersion, _ store: KeyValueStore, _ budget: inout Int) {
        if needsNumbers && found.version == 0 || options.target == .value { budget -= options.stepsToRead(found) }
        let version = needsNumbers ? store.records.complete(found) : found
        guard options.accepts(create: version.createRevision, mod: version.revision.main) else { return }
        let rank: Int64 =
            switch options.target {
            case .key: unreachable("a range sorted by key needs no search")
            case .version: version.version
            case .create: version.createRevision
            case .mod: version.revision.main
            case .value: bestCount == nil ? Int64(values.add(version.revision, store)) : 0
            }
        let new = SortEntry(rank: rank, version: PackedKeyVersion(version))
        if let bestCount { keep(new, amongBest: bestCount, store, &budget) } else { self.found.append(new) }
    }

    /// Inserts a pair after those that compare equal, as the full stable sort would.
    private func keep(_ new: SortEntry, amongBest count: Int, _ store: KeyValueStore, _ budget: inout Int) {
        let descends = options.effectiveOrder == .descend
        func precedes(_ other: SortEntry) -> Bool {
            switch options.target {
            case .value:
                budget -= Self.storedCost
                let order = store.records.valueOrder(new.version.version.revision, other.version.version.revision)
                return descends ? order > 0 : order < 0
            default: return descends ? new.rank > other.rank : new.rank < other.rank
            }
        }
        if found.count == count {
            guard precedes(found[count - 1]) else { return }
            found.removeLast()
        }
        let place = found.prefixCount { !precedes($0) }
        budget -= (found.count - place) >> 7
        found.insert(new, at: place)
    }

    private func finishCollecting() {
        isCollected = true
        if bestCount != nil { isDone = true } else { sorting = IncrementalSort(found) }
        if !isDone { found = [] }
    }

    private func sort(_ store: KeyValueStore, _ budget: Int) {
        let descends = options.effectiveOrder == .descend
        let precedes: (SortEntry, SortEntry) -> Bool
        if options.target == .value {
            precedes = { [values] one, other in
                let order =
                    values.order(Int(one.rank), Int(other.rank))
                    ?? store.records.valueOrder(one.version.version.revision, other.version.version.revision)
                return descends ? order > 0 : order < 0
            }
        } else {
            precedes = { descends ? $0.rank > $1.rank : $0.rank < $1.rank }
        }
        let budget = options.target == .value ? budget / (2 * Self.storedCost) + 1 : budget
        guard sorting?.step(budget: budget, precedes) != false else { return }
        found = sorting?.elements ?? []
        sorting = nil
        values = SortKeyPrefixes()
        isDone = true
    }
}
