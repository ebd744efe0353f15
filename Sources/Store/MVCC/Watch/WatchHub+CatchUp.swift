// Lets lagging watchers catch up. One pass takes up to 512 of them and reads a slice of history, starting at the lowest revision
// that any of them needs. Each watcher gets its part of the slice in one message (at most 1000 revisions). A watcher that has
// reached the current revision is synced; the others wait for the next pass.
//
// New watchers of old revisions could keep every slice in the distant past. So if a pass has not reached all of its watchers, the next one
// starts at a random watcher's revision.
//
// A slice ends between revisions, so that the events of one revision stay together. It also ends before a revision that is larger than a
// whole slice. The following calls scan that revision (`CatchUpScan`), and its events stay in the store until they are sent.

import Primitives

extension WatchHub {
    private static var passWatchersMax: Int { 512 }
    /// How many different revisions one message of history may contain.
    private static var messageRevisionsMax: Int { 1000 }

    struct CatchUpScan {
        var revisionScan: LargeRevisionWatcherScan
        var index: WatcherIndex
        /// The watchers waiting for this scan to finish. They count as lagging, but are not in `laggingQueue`.
        var waiting: [(watcher: Number, ticket: Int32)] = []
    }

    /// Delivers about `budget` records of history to lagging watchers. Returns true if no lagging watcher is left.
    @discardableResult
    package func catchUp(_ store: KeyValueStore, _ sink: some WatchSink, budget: Int = 10_000) -> Bool {
        if catchUpScan != nil {
            continueCatchUpScan(store, sink)
            return !hasLagging
        }
        let picked = pick(store, sink)
        let starts = picked.map { watchers[Int($0)].next }
        guard let from = startsAtRandom ? starts.randomElement(using: &random) : starts.min() else { return !hasLagging }
        let served = picked.filter { watchers[Int($0)].next >= from }
        for number in picked where watchers[Int(number)].next < from { addLagging(number) }
        let slice = read(store, from: from, served, budget: budget)
        startsAtRandom = !startsAtRandom && starts.contains { $0 > slice.through }
        serve(served, slice, store, sink)
        return !hasLagging
    }

    private func continueCatchUpScan(_ store: KeyValueStore, _ sink: some WatchSink) {
        guard var passage = catchUpScan.take() else { return }
        let isSameStore = passage.revisionScan.revisionPin.pinned === store.pinned
        if isSameStore, !passage.revisionScan.step(store, passage.index, watchers, weightMax: sliceWeight / 4) {
            return self.catchUpScan = passage
        }
        for (number, ticket) in passage.waiting where watchers[Int(number)].state == .lagging && watchers[Int(number)].place == ticket {
            removeLagging(number)
            if isSameStore {
                if let share = passage.revisionScan.spansByWatcher[number],
                    !deliver(share, passage.revisionScan.revisionPin, to: number, store, sink)
                {
                    continue
                }
                watchers[Int(number)].next = passage.revisionScan.main + 1
            }
            if watchers[Int(number)].next > store.currentRevision { addSynced(number) } else { addLagging(number) }
        }
    }

    private func addToCatchUpScan(_ number: Number, _ store: KeyValueStore) {
        let (watcher, ticket) = (watchers[Int(number)], markLagging(number))
        if catchUpScan == nil {
            catchUpScan = CatchUpScan(revisionScan: LargeRevisionWatcherScan(watcher.next, store), index: WatcherIndex(seed: seed &+ 2))
        }
        _ = catchUpScan?.index.insert(number, key: watcher.key, end: watcher.end)
        catchUpScan?.waiting.append((number, ticket))
    }

    /// Takes the watchers for a pass from the front of the queue. Skips those whose stream is blocked or whose history was compacted.
    private func pick(_ store: KeyValueStore, _ sink: some WatchSink) -> [Number] {
        var picked: [Number] = []
        while picked.count < WatchHub.passWatchersMax, let number = takeLagging() {
            let stream = Int(watchers[Int(number)].stream)
            if streams[stream].isBlocked { continue }
            guard watchers[Int(number)].next < store.compactedRevision else {
                picked.append(number)
                continue
            }
            let delivery = WatchDelivery(
                stream: streams[stream].tag, watchID: watchers[Int(number)].id, revision: 0,
                content: .compacted(store.compactedRevision))
            if sink.deliver(delivery) { end(number) } else { streams[stream].isBlocked = true }
        }
        return picked
    }

    /// The changes that one catch-up pass has read from the history, limited to those that its watchers want.
    private struct HistoryBatch {
        var events = WatchEventBatch()
        /// Which watcher wants which change, in the order of changes.
        var hits: [WatchEventBatch.Hit] = []
        /// The last revision that was read completely.
        var through: Int64 = 0
        /// Whether reading stopped because the next revision is too large for one pass, and needs a `LargeRevisionWatcherScan`.
        var endsEarly = false
    }

    private func read(_ store: KeyValueStore, from: Int64, _ picked: [Number], budget: Int) -> HistoryBatch {
        for number in picked {
            let (group, place) = passIndex.insert(
                number, key: watchers[Int(number)].key, end: watchers[Int(number)].end)
            watchers[Int(number)].group = group
            passPlaces[number] = place
        }
        var slice = HistoryBatch()
        slice.through = store.currentRevision
        var matched: [Number] = []
        var left = budget
        var main: Int64 = 0
        var wantedMains = 0
        var lastWanted: Int64 = 0
        // `weight` is the estimated cost so far. `before` holds it and the hit count as of the start of the current revision.
        var (weight, before) = (0, (weight: 0, hits: 0))
        store.records.scanRecords(
            from: RevisionKey.encode(Revision(main: from)),
            to: RevisionKey.encode(Revision(main: store.currentRevision + 1))
        ) { key, stored in
            guard let (revision, isTombstone) = RevisionKey.decode(key) else { return true }
            if revision.main != main {
                // Allow a higher cost (about 4 MB of data, as in etcd) for the first few records, because large pairs are cheap to copy.
                // Many small pairs cost more per byte, so their limit is lower; a thousand of the smallest still fit.
                let weightMax = budget - left < 8 ? 2 * sliceWeight : sliceWeight / 3
                let isFull = left <= 0 || wantedMains >= WatchHub.messageRevisionsMax || weight >= weightMax
                if main != 0 && (isFull || store.diskStalls.hasWaitedForDisk()) {
                    slice.through = main
                    return false
                }
                (main, before) = (revision.main, (weight, slice.hits.count))
            } else if weight - before.weight > sliceWeight {
                slice.hits.removeSubrange(before.hits...)
                (slice.through, slice.endsEarly) = (main - 1, true)
                return false
            }
            left -= 1
            guard let parts = StoredKeyValue(stored) else { unreachable("stored bytes are a KeyValue") }
            matched.removeAll(keepingCapacity: true)
            passIndex.match(stored.extracting(parts.key), into: &matched)
            let dropped: WatcherOptions = isTombstone ? .dropsDeletes : .dropsPuts
            var (isWanted, options): (Bool, WatcherOptions) = (false, [])
            for number in matched
            where watchers[Int(number)].next <= main && !watchers[Int(number)].options.contains(dropped) {
                slice.hits.append((number, Int32(slice.events.count)))
                isWanted = true
                options.formUnion(watchers[Int(number)].options)
            }
            weight += WatchHub.weight(stored.byteCount) + matched.count * (32 + stored.byteCount / 16)
            if isWanted {
                let key = stored.extracting(parts.key)
                let previous = options.contains(.previousPairs) ? store.previousVersion(key, main, create: parts.createRevision) : nil
                weight += slice.events.append(isDelete: isTombstone, main: main, stored: stored, previous: previous, from: store.records)
                if lastWanted != main {
                    wantedMains += 1
                    lastWanted = main
                }
            }
            return true
        }
        for number in picked {
            guard let place = passPlaces[number] else { unreachable("a picked watcher is in the pass") }
            if let moved = passIndex.remove(group: watchers[Int(number)].group, place: place) {
                passPlaces[moved] = place
            }
        }
        passPlaces.removeAll(keepingCapacity: true)
        // Group the matches by watcher, keeping each watcher's changes in revision order.
        slice.hits.sort { $0.watcher != $1.watcher ? $0.watcher < $1.watcher : $0.change < $1.change }
        return slice
    }

    private func serve(_ picked: [Number], _ slice: HistoryBatch, _ store: KeyValueStore, _ sink: some WatchSink) {
        var events = slice.events
        for number in picked.sorted() {
            let low = slice.hits.prefixCount { $0.watcher < number }
            var high = low
            while high < slice.hits.count && slice.hits[high].watcher == number { high += 1 }
            if high > low {
                let block = events.block(slice.hits[low..<high], withPrevious: watchers[Int(number)].options.contains(.previousPairs))
                if !deliver(block, to: number, revision: store.currentRevision, sink) {
                    // The stream is full. Resume later at the watcher's first undelivered event; it wants nothing before that.
                    watchers[Int(number)].next = events.revision(of: slice.hits[low])
                    continue
                }
            }
            watchers[Int(number)].next = max(watchers[Int(number)].next, slice.through + 1)
            if watchers[Int(number)].next > store.currentRevision {
                addSynced(number)
            } else if slice.endsEarly && watchers[Int(number)].next == slice.through + 1 {
                addToCatchUpScan(number, store)
            } else {
                addLagging(number)
            }
        }
    }
}
