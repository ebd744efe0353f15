// Finds the watchers that match a revision with very many changes, in several steps. One pass over the changes serves all watchers. For
// each matching watcher it keeps only the range of sub-revisions with its events, and their count.

import Primitives

struct LargeRevisionWatcherScan {
    /// The range of sub-revisions that contains all of one watcher's events, and the number of those events.
    struct EventSpan {
        var changes: Range<Int64>
        var count: Int
    }

    /// Keeps compaction from removing the revision's changes, and the previous values that `prev_kv` needs.
    let revisionPin: RevisionPin
    private(set) var spansByWatcher: [WatchHub.Number: EventSpan] = [:]
    private var left: Range<Int64> = 0..<Int64.max

    init(_ main: Int64, _ store: KeyValueStore) { revisionPin = RevisionPin(main - 1, store.pinned) }

    var main: Int64 { revisionPin.revision + 1 }

    /// Matches the next changes against the watchers in `index`. Returns true when all changes have been visited.
    mutating func step(_ store: KeyValueStore, _ index: WatcherIndex, _ watchers: [WatchHub.Watcher], weightMax: Int) -> Bool {
        var (matched, weight) = ([WatchHub.Number](), 0)
        let main = main
        left = store.records.scanChanges(left, of: main) { sub, isDelete, stored, parts in
            matched.removeAll(keepingCapacity: true)
            index.match(stored.extracting(parts.key), into: &matched)
            let dropped: WatchHub.WatcherOptions = isDelete ? .dropsDeletes : .dropsPuts
            for number in matched where watchers[Int(number)].next <= main && !watchers[Int(number)].options.contains(dropped) {
                spansByWatcher[number, default: EventSpan(changes: sub..<sub, count: 0)].add(sub)
            }
            weight += WatchHub.weight(stored.byteCount) + 64 * matched.count
            return weight < weightMax && !store.diskStalls.hasWaitedForDisk()
        }
        return left.isEmpty
    }
}

extension LargeRevisionWatcherScan.EventSpan {
    fileprivate mutating func add(_ change: Int64) {
        changes = changes.lowerBound..<change + 1
        count += 1
    }
}
