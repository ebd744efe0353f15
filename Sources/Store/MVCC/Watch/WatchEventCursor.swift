// One watcher's events in a revision that is too large to encode at once. The events stay in the store and are read twice: once to compute
// the message lengths, and once at the client's pace. This object protects them from compaction while it lives.
//
//     measure ... measure -> ends        read ... read -> the `events` fields of these messages

import Primitives

package final class WatchEventCursor {
    /// The most work in one call of `measure` or `read`, as an estimated cost in bytes (see `WatchHub.weight`).
    private static let stepWeight = 128 << 10

    /// The offset in the encoded events at which each WatchResponse ends; several if they are fragmented. Valid once `measure` returns
    /// true.
    package private(set) var ends: [Int] = []
    /// The lowest revision that compaction must keep for these events.
    package var revision: Int64 { revisionPin.revision }

    /// Pins the revision before the events, from which their previous key-value pairs are read.
    private let revisionPin: RevisionPin
    private let watcher: WatchHub.Watcher
    private let withPrevious: Bool
    private let messageBytesMax: Int
    /// The sub-revisions that are still to be measured, and still to be read.
    private var unmeasured: Range<Int64>
    private var unread: Range<Int64>
    private var measuredBytes = 0

    /// Covers the watcher's events within the sub-revisions `changes`. They are split into messages smaller than `messageBytesMax`.
    init(_ watcher: WatchHub.Watcher, _ changes: Range<Int64>, _ hold: RevisionPin, messageBytesMax: Int, _ store: KeyValueStore) {
        self.watcher = watcher
        self.revisionPin = hold
        self.messageBytesMax = messageBytesMax
        withPrevious = watcher.options.contains(.previousPairs) && hold.revision >= store.compactedRevision
        (unmeasured, unread) = (changes, changes)
    }

    /// Computes the encoded size of some more events. Returns true once all are measured.
    package func measure(_ store: KeyValueStore) throws(KeyValueError) -> Bool {
        if unmeasured.isEmpty { return true }
        unmeasured = try visit(unmeasured, store) { isDelete, stored, previous in
            let size = WatchEventEncoder.size(
                isDelete: isDelete, main: revisionPin.revision + 1, storedBytes: stored.byteCount,
                previousFieldBytes: previous.map { store.records.fieldBytes($0, keysOnly: false) } ?? 0)
            let (inMessage, bytes) = (measuredBytes - (ends.last ?? 0), ProtobufFieldWriter.bytesCount(size))
            if inMessage > 0 && inMessage + bytes >= messageBytesMax { ends.append(measuredBytes) }
            measuredBytes += bytes
            return true
        }
        if unmeasured.isEmpty { ends.append(measuredBytes) }
        return unmeasured.isEmpty
    }

    /// Reads the next whole events, stopping once they reach `bytesMax`. The result may be empty while other changes are skipped.
    package func read(_ store: KeyValueStore, bytesMax: Int) throws(KeyValueError) -> WatchEventBlock {
        invariant(!unread.isEmpty, "as many events are read as were measured")
        var encoder = WatchEventEncoder()
        unread = try visit(unread, store) { isDelete, stored, previous in
            encoder.append(isDelete: isDelete, main: revisionPin.revision + 1, stored: stored, previous: previous, from: store.records)
            return encoder.bytes.count < bytesMax
        }
        return encoder.block()
    }

    /// Measures and encodes all events at once. For simulated clients and tests.
    package func readAll(_ store: KeyValueStore) throws(KeyValueError) -> WatchEventBlock {
        while try !measure(store) {}
        var (bytes, eventEnds) = ([UInt8](), [Int]())
        while bytes.count < measuredBytes {
            let block = try read(store, bytesMax: 64)
            eventEnds += block.ends.map { bytes.count + $0 }
            bytes += block.bytes
        }
        return WatchEventBlock(bytes: bytes, ends: eventEnds)
    }

    /// Calls `take` for each change that the watcher wants, until it returns false or `stepWeight` is used up. Returns the sub-revisions
    /// not visited yet.
    private func visit(
        _ changes: Range<Int64>, _ store: KeyValueStore, _ take: (_ isDelete: Bool, _ stored: RawSpan, _ previous: KeyVersion?) -> Bool
    ) throws(KeyValueError) -> Range<Int64> {
        // A snapshot from the leader has replaced the store since these events were found, so their revision may be gone.
        if revisionPin.pinned !== store.pinned { throw .compacted }
        let main = revisionPin.revision + 1
        var weight = 0
        return store.records.scanChanges(changes, of: main) { _, isDelete, stored, parts in
            let key = stored.extracting(parts.key)
            weight += WatchHub.weight(stored.byteCount)
            if watcher.wants(key, isDelete: isDelete) {
                let previous = withPrevious && parts.createRevision != main ? store.index.version(of: key, at: main - 1) : nil
                if let previous { weight += RangeOptions().weight(previous) / 2 }
                if !take(isDelete, stored, previous) { return false }
            }
            return weight < Self.stepWeight && !store.diskStalls.hasWaitedForDisk()
        }
    }
}

extension WatchHub.Watcher {
    fileprivate func wants(_ changed: RawSpan, isDelete: Bool) -> Bool {
        if options.contains(isDelete ? .dropsDeletes : .dropsPuts) { return false }
        if end.isEmpty { return key.compare(changed) == 0 }
        return key.compare(changed) <= 0 && (end.count == 1 && end[0] == 0 || end.compare(changed) > 0)
    }
}
