// Finds out, a slice at a time, which watchers want something of a large revision, and between which of its changes that lies. One
// look at each change serves all watchers, and nothing is kept but three numbers for each who is concerned.

import Primitives

struct RevisionSurvey {
    /// Where the events of one watcher are.
    struct Share {
        var changes: Range<Int64>
        var count: Int
    }

    /// Keeps the changes and their previous pairs.
    let hold: RevisionHold
    private(set) var shares: [WatchHub.Number: Share] = [:]
    private var left: Range<Int64> = 0..<Int64.max

    init(_ main: Int64, _ store: KeyValueStore) { hold = RevisionHold(main - 1, store.held) }

    var main: Int64 { hold.revision + 1 }

    /// Goes on with the watchers in `index`. True when all changes were seen.
    mutating func step(_ store: KeyValueStore, _ index: WatcherIndex, _ watchers: [WatchHub.Watcher], weightMax: Int) -> Bool {
        var (matched, weight) = ([WatchHub.Number](), 0)
        let main = main
        left = store.scanChanges(left, of: main) { sub, isDelete, stored, parts in
            matched.removeAll(keepingCapacity: true)
            index.match(stored.extracting(parts.key), into: &matched)
            let dropped: WatchHub.Options = isDelete ? .dropsDeletes : .dropsPuts
            for number in matched where watchers[Int(number)].next <= main && !watchers[Int(number)].options.contains(dropped) {
                shares[number, default: Share(changes: sub..<sub, count: 0)].add(sub)
            }
            weight += WatchHub.weight(stored.byteCount) + 64 * matched.count
            return weight < weightMax && !store.breather.hasWaitedForDisk()
        }
        return left.isEmpty
    }
}

extension RevisionSurvey.Share {
    fileprivate mutating func add(_ change: Int64) {
        changes = changes.lowerBound..<change + 1
        count += 1
    }
}
