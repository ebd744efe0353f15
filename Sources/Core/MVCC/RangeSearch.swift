// Finds the pairs of a sorted or filtered answer: all keys of the range have to be looked at before the first pair is known. That may be
// millions, so the search goes on from turn to turn. It sees the store as it was when it began. With a small limit only the best pairs so
// far are kept, in order; otherwise all are collected and then sorted.
//
//     step, step, ... until it is done  ->  count, more, pairs 0 ..< pairCount

import Foundations

final class RangeSearch {
    /// 24 bytes: there may be one for each key of the store.
    private struct Found {
        /// What the answer is sorted by. For values it is the place in `values`, or 0 where only the best are kept.
        var rank: Int64
        var version: ListedVersion
    }

    /// Keys in the whole range.
    private(set) var count: Int64 = 0
    private(set) var isDone = false
    private let options: RangeOptions
    private let first: [UInt8]
    /// Where looking goes on.
    private var from: [UInt8]
    private let end: [UInt8]
    private let isOpen: Bool
    private var main: Int64
    /// See `RevisionHold.changes`.
    private var changes = 0
    private var isCollected = false
    /// Without a filter, and in the order in which keys are found anyway, no more are looked at.
    private let seenMax: Int
    private let needsNumbers: Bool
    /// How many of the best are kept, which is one more than the limit; nil when all are.
    private let bestCount: Int?
    private var found: [Found] = []
    private var sorting: SlicedSort<Found>?
    /// When sorting by value: the beginning of each.
    private var values = ValueBeginnings()

    /// `main`: the revision; .max for now, which may be the middle of a transaction.
    init(_ key: RawSpan, _ end: RawSpan, _ options: RangeOptions, at main: Int64) {
        self.options = options
        self.main = main
        first = [UInt8](key)
        from = first
        self.end = [UInt8](end)
        isOpen = KeyValueStore.isOpenEnd(end)
        let reorders = options.order == .descend || (options.order == .ascend && options.target != .key)
        seenMax = reorders || options.filters ? Int.max : options.limit > 0 ? Int(min(options.limit, .max - 1)) + 1 : Int.max
        needsNumbers = options.filters || options.target == .version || options.target == .create
        bestCount = (1...Self.smallLimit).contains(options.limit) ? Int(options.limit) + 1 : nil
    }

    /// So many can be moved aside for each key that is found.
    private static let smallLimit: Int64 = 1_000

    var more: Bool { found.count > pairCount }
    var pairCount: Int { options.limit > 0 ? min(Int(options.limit), found.count) : found.count }

    /// Pairs in the order of the answer.
    subscript(_ place: Int) -> KeyVersion {
        // Those sorted by key were found in the other order.
        let isTurned = bestCount == nil && options.target == .key && options.effectiveOrder == .descend
        return found[isTurned ? found.count - 1 - place : place].version.version
    }

    /// From the next turn on, later writes are not seen.
    func settle(_ hold: RevisionHold) { (main, changes) = (hold.revision, hold.changes) }

    /// Goes on for about as many keys. Looking at a stored pair counts as much as many of them.
    func step(_ store: KeyValueStore, budget: Int) {
        var budget = budget
        if !isCollected { collect(store, &budget) }
        if isCollected, !isDone, budget > 0 { sort(store, budget) }
    }

    private static let storedCost = 16

    private func collect(_ store: KeyValueStore, _ budget: inout Int) {
        let (index, first, start, end) = (store.index, first, from, end)
        // Dead keys can be passed over quickly when nothing was written since.
        let isNow = main == .max || !store.isWriting && main >= store.currentRevision
        var scan = index.scan(from: start.rawSpan, to: end.rawSpan, isOpen: isOpen)
        // Keys of the past can only be counted one by one.
        while count < seenMax || !isNow {
            let ref = isNow ? index.nextAlive(&scan) : index.next(&scan)
            if ref == 0 { return finishCollecting() }
            store.breather.step()
            budget -= 1
            let version = isNow ? index.entries.latest(ref) : index.entries.version(ref, at: main, changes: changes)
            if let version, !version.isTombstone {
                count += 1
                if count <= seenMax { add(version, store, &budget) }
            }
            if budget <= 0 {
                if from == first { makeRoom(store) }
                from = [UInt8](index.key(ref)) + [0]
                return
            }
        }
        count = Int64(store.count(first.rawSpan, end.rawSpan, at: .max))
        finishCollecting()
    }

    /// A long list that grows takes milliseconds each time it is moved.
    private func makeRoom(_ store: KeyValueStore) {
        guard bestCount == nil, !options.filters else { return }
        let (first, end) = (first, end)
        let count = min(seenMax, store.count(from: first.rawSpan, to: end.rawSpan))
        found.reserveCapacity(count)
        if options.target == .value { values.makeRoom(for: count) }
    }

    private func add(_ found: KeyVersion, _ store: KeyValueStore, _ budget: inout Int) {
        if needsNumbers && found.version == 0 || options.target == .value { budget -= Self.storedCost + options.weight(found) >> 10 }
        let version = needsNumbers ? store.complete(found) : found
        guard options.accepts(create: version.createRevision, mod: version.revision.main) else { return }
        let rank: Int64 =
            switch options.target {
            case .key: 0
            case .version: version.version
            case .create: version.createRevision
            case .mod: version.revision.main
            case .value: bestCount == nil ? Int64(values.add(version.revision, store)) : 0
            }
        let new = Found(rank: rank, version: ListedVersion(version))
        if let bestCount { keep(new, amongBest: bestCount, store, &budget) } else { self.found.append(new) }
    }

    /// It comes after its equals, as it does when all are sorted.
    private func keep(_ new: Found, amongBest count: Int, _ store: KeyValueStore, _ budget: inout Int) {
        let descends = options.effectiveOrder == .descend
        func precedes(_ other: Found) -> Bool {
            switch options.target {
            case .key: return descends
            case .value:
                budget -= Self.storedCost
                let order = store.valueOrder(new.version.version.revision, other.version.version.revision)
                return descends ? order > 0 : order < 0
            default: return descends ? new.rank > other.rank : new.rank < other.rank
            }
        }
        if found.count == count {
            guard precedes(found[count - 1]) else { return }
            found.removeLast()
        }
        var (low, high) = (0, found.count)
        while low < high {
            let middle = (low + high) / 2
            if precedes(found[middle]) { high = middle } else { low = middle + 1 }
        }
        budget -= (found.count - low) >> 7
        found.insert(new, at: low)
    }

    private func finishCollecting() {
        isCollected = true
        if options.target == .key || bestCount != nil { isDone = true } else { sorting = SlicedSort(found) }
        if !isDone { found = [] }
    }

    private func sort(_ store: KeyValueStore, _ budget: Int) {
        let (descends, breather) = (options.effectiveOrder == .descend, store.breather)
        let precedes: (Found, Found) -> Bool
        if options.target == .value {
            precedes = { [values] one, other in
                breather.step()
                let order =
                    values.order(Int(one.rank), Int(other.rank))
                    ?? store.valueOrder(one.version.version.revision, other.version.version.revision)
                return descends ? order > 0 : order < 0
            }
        } else {
            precedes = { one, other in
                breather.step()
                return descends ? one.rank > other.rank : one.rank < other.rank
            }
        }
        let budget = options.target == .value ? budget / (2 * Self.storedCost) + 1 : budget
        guard sorting?.step(budget: budget, precedes) != false else { return }
        found = sorting?.elements ?? []
        sorting = nil
        values = ValueBeginnings()
        isDone = true
    }
}
