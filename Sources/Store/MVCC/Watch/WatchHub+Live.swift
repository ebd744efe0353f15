// Notifies synced watchers of the last transaction. This nearly always happens at once, and watchers that want the same events share their
// encoding. More than one slice of work is deferred as `PendingNotifications`, and the owner serves other requests in between:
//
//     very many watchers                       the first are notified at once, the others by `continueNotifying`
//     very many changes, large or cold pairs   `continueNotifying` finds the watchers and delivers references to stored events

import Primitives

extension WatchHub {
    struct PendingNotifications {
        let revision: Int64
        var survey: LargeRevisionScan?
        var isSurveying = false
        /// The watchers still to be notified, with their events. A nil block means that the events are in the survey.
        var remaining: [(watcher: Number, block: WatchEventBlock?)] = []
    }

    /// Whether notifications are pending. No other transaction may run until they are done.
    package var isNotifying: Bool { pendingNotifications != nil }

    private var notifiedAtOnceMax: Int { max(1, sliceWeight >> 10) }

    package func notify(_ store: KeyValueStore, _ sink: some WatchSink) {
        invariant(pendingNotifications == nil, "watchers are notified of one transaction before the next one runs")
        guard synced.count > 0, let main = store.changes.first?.revision.main else { return }
        guard findHits(store, main) else {
            pendingNotifications = PendingNotifications(revision: main, survey: LargeRevisionScan(main, store), isSurveying: true)
            return
        }
        var blocks = LiveBlocks()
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

    /// Continues the pending notifications for a fraction of a slice.
    package func continueNotifying(_ store: KeyValueStore, _ sink: some WatchSink) {
        guard var pending = pendingNotifications.take() else { return }
        defer { if pending.isSurveying || !pending.remaining.isEmpty { self.pendingNotifications = pending } }
        if pending.isSurveying {
            guard pending.survey?.step(store, synced, watchers, weightMax: sliceWeight / 4) == true else { return }
            pending.isSurveying = false
            pending.remaining = pending.survey?.shares.keys.sorted(by: >).map { ($0, nil) } ?? []
        }
        for _ in 0...notifiedAtOnceMax / 4 {
            guard let (number, block) = pending.remaining.popLast() else { return }
            // The watcher may have ended meanwhile, and its number may have been reused.
            guard watchers[Int(number)].state == .synced, watchers[Int(number)].next <= pending.revision else { continue }
            if let block {
                recordDelivery(number, pending.revision, deliver(block, to: number, revision: pending.revision, sink))
            } else if let survey = pending.survey, let share = survey.shares[number] {
                recordDelivery(number, pending.revision, deliver(share, survey.hold, to: number, store, sink))
            }
        }
    }

    private func recordDelivery(_ number: Number, _ revision: Int64, _ hadRoom: Bool) {
        // For a synced watcher, `next` matters only while it is in the future.
        if hadRoom { watchers[Int(number)].next = revision + 1 } else { unsync(number, next: revision) }
    }

    /// Lists the matching changes of each watcher. Returns false if matching or encoding would take more than one slice of work, as it does
    /// when previous pairs must be read from disk.
    private func findHits(_ store: KeyValueStore, _ main: Int64) -> Bool {
        hits.removeAll(keepingCapacity: true)
        let isOne = store.changes.count == 1
        var weight = store.changes.count * WatchHub.weight(0)
        for (i, change) in store.changes.enumerated() {
            if !isOne && weight + 16 * hits.count > sliceWeight { return false }
            matched.removeAll(keepingCapacity: true)
            store.withChange(change) { key, _ in synced.match(key, into: &matched) }
            let dropped: Options = change.isDelete ? .dropsDeletes : .dropsPuts
            var wanted: Options = []
            for number in matched where watchers[Int(number)].next <= main && !watchers[Int(number)].options.contains(dropped) {
                hits.append((number, Int32(i)))
                wanted.formUnion(watchers[Int(number)].options)
            }
            guard !isOne, wanted.contains(.previousPairs) else { continue }
            store.withChange(change) { key, _ in weight += store.probePreviousWeight(key, main) }
            if store.yieldPoint.hasWaitedForDisk() { return false }
        }
        if !isOne { hits.sort { $0.watcher != $1.watcher ? $0.watcher < $1.watcher : $0.change < $1.change } }
        return true
    }
}

/// The event blocks of one transaction. Watchers that want the same events share a block.
private struct LiveBlocks {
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
            store.yieldPoint.step()
            let change = store.changes[Int(hit.change)]
            store.withChange(change) { key, stored in
                encoder.append(
                    isDelete: change.isDelete, main: change.revision.main, stored: stored,
                    previous: withPrevious ? store.previousPair(key, change.revision.main, create: change.createRevision) : nil)
            }
        }
        let block = encoder.block()
        if made.count < LiveBlocks.keptMax { made.append((hits.map(\.change), withPrevious, block)) }
        return block
    }
}
