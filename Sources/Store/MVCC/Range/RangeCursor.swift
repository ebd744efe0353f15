// Reads a range in chunks, so that neither the response nor the work has to fit into one loop iteration. Together the chunks form the
// response at one revision: later writes are not seen, and compaction keeps what is still to be read (`PinnedRevisions`).
//
//     range(weightMax:) -> the first pairs, and a cursor behind them     openRange -> a cursor at the beginning
//     copy.measure   until finished -> bytes of all pairs to come, their count        (needs the index only)
//     cursor.find   until finished  -> the pairs (`KeyValueReadBatch`)
//
// When sorted by key, in either direction and with or without filters, a cursor holds only its position, so its size is independent of the
// response. Any other sort order needs a search first (`SortedRangeSearch`), which takes 24 bytes per pair unless the limit is small.

import Primitives

package struct RangeCursor {
    /// The revision at which the whole range is read.
    package var revision: Int64 { revisionPin.revision }
    package private(set) var isFinished = false
    /// Whether there are keys beyond the limit. Valid when the cursor is finished.
    package private(set) var more = false
    package private(set) var count: Int64 = 0

    let options: RangeOptions
    private let revisionPin: RevisionPin
    private var source: Source
    private var remaining: Int
    /// The number of pairs returned so far, and of existing keys visited so far, including those beyond the limit.
    private var returnedCount: Int64
    private var visitedCount: Int64
    /// The last key returned, once the limit has been reached. The next page of a paginated list starts after it.
    private var last: [UInt8]?
    /// The number of keys in the whole range, if known without scanning it. At the current revision the index counts them in logarithmic
    /// time.
    private var total: Int64?

    private enum Source {
        /// The keys from `from` up to `to`, or to the end of the index if `isOpen`.
        case keys(from: [UInt8], to: [UInt8], isOpen: Bool)
        /// The results of a sorted search, from position `next` on. Copies of the cursor share the search, and any of them may advance it.
        case search(SortedRangeSearch, next: Int)
    }

    /// A cursor for a response sorted by key. `after`: the last entry that has been returned already, and the number of pairs so far.
    init(
        _ key: RawSpan, _ end: RawSpan, _ options: RangeOptions, at main: Int64, in store: KeyValueStore,
        after: (entry: KeyIndex.Ref, pairs: Int)? = nil
    ) {
        let (index, given) = (store.index, after?.pairs ?? 0)
        let from = if let after { [UInt8](index.key(after.entry)) + [0] } else { [UInt8](key) }
        source = .keys(from: from, to: end.byteCount == 0 ? from + [0] : [UInt8](end), isOpen: KeyIndex.isOpenEnd(end))
        (self.options, revisionPin) = (options, store.pinRevision(main))
        remaining = options.countOnly ? 0 : options.limit > 0 ? Int(options.limit) - given : Int.max
        (returnedCount, visitedCount) = (Int64(given), Int64(given))
        total = main == .max ? Int64(store.count(from: key, to: end)) : store.countCache.find(main, key, end)
    }

    /// A cursor for a response that is not sorted by key.
    init(sorting key: RawSpan, _ end: RawSpan, _ options: RangeOptions, at main: Int64, in store: KeyValueStore) {
        let end = end.byteCount == 0 ? [UInt8](key) + [0] : [UInt8](end)
        source = .search(SortedRangeSearch(key, end.rawSpan, options, in: store.sortBudget), next: 0)
        (self.options, revisionPin) = (options, store.pinRevision(main))
        (remaining, returnedCount, visitedCount) = (0, 0, 0)
    }

    /// Takes `count` and `more` from a finished copy of this cursor, so that the keys are not counted twice.
    package mutating func adoptCounts(from ahead: RangeCursor) {
        invariant(ahead.isFinished, "a count is known at the end")
        (total, more) = (ahead.count, ahead.more)
    }

    func check(_ store: KeyValueStore) throws(KeyValueError) {
        // A snapshot from the leader has replaced the store since this cursor was opened, so its revision may be gone.
        if revisionPin.pinned !== store.pinned { throw .compacted }
        if case .search(let search, _) = source { try search.checkBudget() }
    }

    /// Advances the cursor by about `budget` keys, and adds the encoded size of their pairs to `bytes`.
    mutating func measure(_ store: KeyValueStore, budget: Int, _ bytes: inout Int) throws(KeyValueError) {
        try check(store)
        let (keysOnly, omitsLeases) = (options.keysOnly, options.omitsLeases)
        var left = budget
        var sum = 0
        advance(store, stepsMax: budget) { version in
            sum += store.records.fieldBytes(version, keysOnly: keysOnly, omitsLease: omitsLeases)
            // If the size has to be read from the store, charge 16 times as much as for a size that the index knows.
            left -= keysOnly || version.storedBytes == 0 ? 16 : 1
            return left > 0 && !store.diskStalls.hasWaitedForDisk()
        }
        bytes += sum
    }

    /// Calls `take` for the next pairs, until it returns false or `stepsMax` keys have been visited.
    @inline(__always)
    mutating func advance(_ store: KeyValueStore, stepsMax: Int, _ take: (KeyVersion) -> Bool) {
        if isFinished { return }
        switch source {
        case .keys(let from, let end, let isOpen):
            guard let last = walk(store, from, end, isOpen, stepsMax, take) else { return finish(store, end) }
            let index = store.index
            let key = [UInt8](index.key(last))
            source = options.keepsKeyOrder ? .keys(from: key + [0], to: end, isOpen: isOpen) : .keys(from: from, to: key, isOpen: false)
        case .search(let search, var next):
            if !search.isDone { search.step(store, revisionPin, budget: stepsMax) }
            guard search.isDone else { return }
            let end = min(search.pairCount, next + stepsMax)
            var shouldContinue = true
            while shouldContinue && next < end {
                shouldContinue = take(search[next])
                next += 1
            }
            source = .search(search, next: next)
            if next == search.pairCount { (isFinished, count, more) = (true, search.count, search.more) }
        }
    }

    /// Scans the index and calls `take` for matching pairs. Returns the last key visited, from which to resume; nil when finished.
    @inline(__always)
    private mutating func walk(
        _ store: KeyValueStore, _ from: [UInt8], _ end: [UInt8], _ isOpen: Bool, _ stepsMax: Int, _ take: (KeyVersion) -> Bool
    ) -> KeyIndex.Ref? {
        let index = store.index
        let (main, changes) = (revision, revisionPin.changes)
        let isNow = main >= store.currentRevision && !store.isWriting
        let (ascends, filters) = (options.keepsKeyOrder, options.filters)
        var scan = index.scan(from: from.rawSpan, to: end.rawSpan, isOpen: isOpen)
        var steps = 0
        while true {
            // With a filter, `more` is known only once another pair has passed the filter.
            if remaining == 0 && total != nil && (!filters || more) { return nil }
            let ref = !ascends ? index.previous(&scan) : isNow ? index.nextAlive(&scan) : index.next(&scan)
            if ref == 0 { return nil }
            if ascends { index.prefetch(&scan) }
            steps += 1
            var shouldContinue = true
            if let version = index.entries.version(ref, at: main, changes: changes), !version.isTombstone {
                visitedCount += 1
                let isWanted = !filters || (remaining > 0 || !more) && passes(version, store, &steps)
                if isWanted && remaining > 0 {
                    remaining -= 1
                    returnedCount += 1
                    if remaining == 0 && ascends && !filters { last = [UInt8](index.key(ref)) }
                    shouldContinue = take(version)
                } else if isWanted {
                    more = true
                }
            }
            if !shouldContinue || steps >= stepsMax || filters && store.diskStalls.hasWaitedForDisk() { return ref }
        }
    }

    private func passes(_ version: KeyVersion, _ store: KeyValueStore, _ steps: inout Int) -> Bool {
        let needsRecord = version.version == 0 && (options.minCreateRevision != 0 || options.maxCreateRevision != 0)
        if needsRecord { steps += options.stepsToRead(version) }
        return options.accepts(create: (needsRecord ? store.records.complete(version) : version).createRevision, mod: version.revision.main)
    }

    private mutating func finish(_ store: KeyValueStore, _ end: [UInt8]) {
        isFinished = true
        count = total ?? visitedCount
        more = (options.filters ? more : count > returnedCount) && !options.countOnly
        if more, revisionPin.changes == 0, let last {
            store.countCache.insert(revision, after: last.rawSpan, end.rawSpan, count - returnedCount)
        }
    }
}

/// A compact form of `KeyVersion`, with only the revision and the stored size. A sorted range keeps one per pair.
struct PackedKeyVersion {
    private let main: Int64
    private let sub: UInt32
    private let storedBytes: UInt16

    init(_ version: KeyVersion) {
        main = version.revision.main
        sub = UInt32(version.revision.sub)
        storedBytes = version.storedBytes
    }

    var version: KeyVersion {
        KeyVersion(revision: Revision(main: main, sub: Int64(sub)), isTombstone: false, storedBytes: storedBytes)
    }
}
