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
        guard var events = encodeChanges(store, main) else {
            pendingNotifications = PendingNotifications(
                revision: main, revisionScan: LargeRevisionWatcherScan(main, store), isScanning: true)
            return
        }
        var (i, left) = (0, notifiedAtOnceMax)
        var unnotified: [(watcher: Number, block: WatchEventBlock?)] = []
        while i < hits.count {
            let number = hits[i].watcher
            var j = i + 1
            while j < hits.count && hits[j].watcher == number { j += 1 }
            let block = events.block(hits[i..<j], withPrevious: watchers[Int(number)].options.contains(.previousPairs))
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

    /// Encodes the last transaction's changes that watchers want, and fills `hits`. Returns nil if that would take more
    /// than about a millisecond, for example because previous values must be read from disk.
    private func encodeChanges(_ store: KeyValueStore, _ main: Int64) -> WatchEventBatch? {
        var events = WatchEventBatch()
        hits.removeAll(keepingCapacity: true)
        let isOne = store.changes.count == 1
        var weight = store.changes.count * WatchHub.weight(0)
        for change in store.changes {
            if !isOne && weight + 16 * hits.count > sliceWeight { return nil }
            matched.removeAll(keepingCapacity: true)
            store.withChange(change) { key, _ in synced.match(key, into: &matched) }
            let dropped: WatcherOptions = change.isDelete ? .dropsDeletes : .dropsPuts
            var wanted: WatcherOptions = []
            for number in matched where watchers[Int(number)].next <= main && !watchers[Int(number)].options.contains(dropped) {
                hits.append((number, Int32(events.count)))
                wanted.formUnion(watchers[Int(number)].options)
            }
            guard hits.last?.change == Int32(events.count) else { continue }
            let withPrevious = wanted.contains(.previousPairs)
            store.withChange(change) { key, stored in
                let previous = withPrevious ? store.previousVersion(key, main, create: change.createRevision) : nil
                weight += events.append(isDelete: change.isDelete, main: main, stored: stored, previous: previous, from: store.records)
            }
            if !isOne && withPrevious && store.diskStalls.hasWaitedForDisk() { return nil }
        }
        if !isOne { hits.sort { $0.watcher != $1.watcher ? $0.watcher < $1.watcher : $0.change < $1.change } }
        return events
    }
}
