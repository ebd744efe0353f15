// Notifies synced watchers of the last transaction. This nearly always happens at once, and watchers that want the same events share their
// encoding. Work that would take more than about a millisecond is deferred (`PendingNotifications`), so that other requests are served in
// between:
//
//     very many watchers                       the first are notified at once, the others by `continueNotifying`
//     very many changes, large or cold pairs   `continueNotifying` finds the watchers and delivers references to stored events

import Primitives

extension WatchHub {
    struct PendingNotifications {
        let revision: Int64
        var revisionScan: LargeRevisionWatcherScan?
        var isScanning = false
        /// The watchers still to be notified, with their encoded events. A nil block means that the events are read from the store.
        var remaining: [(watcher: Number, block: WatchEventBlock?)] = []
    }

    /// Whether notifications are pending. No other transaction may run until they are done.
    package var isNotifying: Bool { pendingNotifications != nil }

    private var notifiedAtOnceMax: Int { max(1, sliceWeight >> 10) }

    package func notify(_ store: KeyValueStore, _ sink: some WatchSink) {
        invariant(pendingNotifications == nil, "watchers are notified of one transaction before the next one runs")
        guard synced.count > 0, let main = store.changes.first?.revision.main else { return }
        guard findHits(store, main) else {
            pendingNotifications = PendingNotifications(
                revision: main, revisionScan: LargeRevisionWatcherScan(main, store), isScanning: true)
            return
        }
        var blocks = WatchEventBlockCache()
        var (i, left) = (0, notifiedAtOnceMax)
        var unnotified: [(watcher: Number, block: WatchEventBlock?)] = []
        while i < hits.count {
            let number = hits[i].watcher
            var j = i + 1
            while j < hits.count && hits[j].watcher == number { j += 1 }
            let block = blocks.block(hits[i..<j], watchers[Int(number)].options.contains(.previousPairs), store)
            if left > 0 {
                recordDelivery(number, main, deliver(block, to: number, revision: main, sink))
            } else {
                unnotified.append((number, block))
            }
            (i, left) = (j, left - 1)
        }
        if !unnotified.isEmpty { pendingNotifications = PendingNotifications(revision: main, remaining: unnotified) }
    }

    /// Continues the deferred notifications of the last transaction, for a fraction of a millisecond.
    package func continueNotifying(_ store: KeyValueStore, _ sink: some WatchSink) {
        guard var pending = pendingNotifications.take() else { return }
        defer { if pending.isScanning || !pending.remaining.isEmpty { self.pendingNotifications = pending } }
        if pending.isScanning {
            guard pending.revisionScan?.step(store, synced, watchers, weightMax: sliceWeight / 4) == true else { return }
            pending.isScanning = false
            pending.remaining = pending.revisionScan?.spansByWatcher.keys.sorted(by: >).map { ($0, nil) } ?? []
        }
        for _ in 0...notifiedAtOnceMax / 4 {
            guard let (number, block) = pending.remaining.popLast() else { return }
            // Skip a watcher that was cancelled in the meantime, or whose slot now belongs to a newer watcher.
            guard watchers[Int(number)].state == .synced, watchers[Int(number)].next <= pending.revision else { continue }
            if let block {
                recordDelivery(number, pending.revision, deliver(block, to: number, revision: pending.revision, sink))
            } else if let survey = pending.revisionScan, let share = survey.spansByWatcher[number] {
                recordDelivery(number, pending.revision, deliver(share, survey.revisionPin, to: number, store, sink))
            }
        }
    }

    private func recordDelivery(_ number: Number, _ revision: Int64, _ hadRoom: Bool) {
        // If the stream was full, the watcher stops being synced, and must later catch up from this revision.
        if hadRoom { watchers[Int(number)].next = revision + 1 } else { unsync(number, next: revision) }
    }

    /// Fills `hits` with the last transaction's changes that each watcher wants. Returns false if matching or encoding them would take more
    /// than about a millisecond, for example because previous values must be read from disk.
    private func findHits(_ store: KeyValueStore, _ main: Int64) -> Bool {
        hits.removeAll(keepingCapacity: true)
        let isOne = store.changes.count == 1
        var weight = store.changes.count * WatchHub.weight(0)
        for (i, change) in store.changes.enumerated() {
            if !isOne && weight + 16 * hits.count > sliceWeight { return false }
            matched.removeAll(keepingCapacity: true)
            store.withChange(change) { key, _ in synced.match(key, into: &matched) }
            let dropped: WatcherOptions = change.isDelete ? .dropsDeletes : .dropsPuts
            var wanted: WatcherOptions = []
            for number in matched where watchers[Int(number)].next <= main && !watchers[Int(number)].options.contains(dropped) {
                hits.append((number, Int32(i)))
                wanted.formUnion(watchers[Int(number)].options)
            }
            guard !isOne, wanted.contains(.previousPairs) else { continue }
            store.withChange(change) { key, _ in weight += store.probePreviousWeight(key, main) }
            if store.diskStalls.hasWaitedForDisk() { return false }
        }
        if !isOne { hits.sort { $0.watcher != $1.watcher ? $0.watcher < $1.watcher : $0.change < $1.change } }
        return true
    }
}

/// The event blocks of one transaction. Watchers that want the same events share a block.
private struct WatchEventBlockCache {
    private var made: [(changes: [Int32], withPrevious: Bool, block: WatchEventBlock)] = []
    private static let keptMax = 8

    mutating func block(
        _ hits: ArraySlice<(watcher: WatchHub.Number, change: Int32)>, _ withPrevious: Bool, _ store: KeyValueStore
    ) -> WatchEventBlock {
        for known in made
        where known.withPrevious == withPrevious && known.changes.count == hits.count
            && zip(known.changes, hits).allSatisfy({ $0 == $1.change })
        {
            return known.block
        }
        var encoder = WatchEventEncoder()
        for hit in hits {
            let change = store.changes[Int(hit.change)]
            store.withChange(change) { key, stored in
                encoder.append(
                    isDelete: change.isDelete, main: change.revision.main, stored: stored,
                    previous: withPrevious ? store.previousPair(key, change.revision.main, create: change.createRevision) : nil)
            }
        }
        let block = encoder.block()
        if made.count < WatchEventBlockCache.keptMax { made.append((hits.map(\.change), withPrevious, block)) }
        return block
    }
}
