// The events that watchers receive. The events of a message are encoded once, in the form of a WatchResponse (field 11), and all
// watchers that want the same events get the same block.

import Primitives

/// Encoded events. They never change, so other threads may keep them.
package final class WatchEventBlock: Sendable {
    /// The `events` fields of a WatchResponse.
    package let bytes: [UInt8]
    /// The end of each event in `bytes`.
    package let ends: [Int]

    package init(bytes: [UInt8], ends: [Int]) {
        self.bytes = bytes
        self.ends = ends
    }

    package var count: Int { ends.count }
}

package struct WatchDelivery {
    package enum Content {
        /// Encoded events in revision order. `cuts` are the offsets at which to split them into fragments; empty for a single message.
        case events(WatchEventBlock, cuts: [Int])
        /// The events of one very large revision. They stay in the store, and are read as the client consumes them.
        case stored(WatchEventCursor)
        /// A progress notification: all events up to the delivery's revision have been delivered.
        case progress
        /// The watcher has ended, because the history that it needs was compacted.
        case compacted(Int64)
    }

    /// The ID of the watch stream, as passed to `WatchHub.open`.
    package var stream: UInt64
    /// The watcher's ID; -1 for a progress notification to the whole stream.
    package var watchID: Int64
    /// The revision for the header; 0 when a watcher ends because of a compaction.
    package var revision: Int64
    package var content: Content
    /// Whether these are events for a lagging watcher, which costs no more to serve later than now.
    package var isHistory = false
}

/// Receives the events and notifications that `WatchHub` delivers to watch streams. It must not call back into the hub.
package protocol WatchSink: AnyObject {
    /// Accepts a delivery as a whole, or returns false if the stream's buffer is full. In that case the hub delivers nothing more to the
    /// stream until `WatchHub.resume` is called.
    func deliver(_ delivery: WatchDelivery) -> Bool
}

/// Collects encoded events.
struct WatchEventEncoder {
    private(set) var bytes: [UInt8] = []
    private(set) var ends: [Int] = []

    /// Appends one encoded Event. `stored`: the change's record in the store. `previous`: the version to read for `prev_kv`, if wanted.
    /// Returns the position of the event's fields other than `prev_kv`.
    @discardableResult
    mutating func append(isDelete: Bool, main: Int64, stored: RawSpan, previous: KeyVersion?, from records: RecordStore) -> Range<Int> {
        var fields = 0..<0
        if let previous {
            records.withStored(previous.revision) { pair in
                fields = begin(isDelete: isDelete, main: main, stored: stored, rest: ProtobufFieldWriter.bytesCount(pair.byteCount))
                ProtobufFieldWriter.bytes(0x1a, pair, &bytes)
            }
        } else {
            fields = begin(isDelete: isDelete, main: main, stored: stored, rest: 0)
        }
        ends.append(bytes.count)
        return fields
    }

    /// Appends an event except for its last `rest` bytes.
    private mutating func begin(isDelete: Bool, main: Int64, stored: RawSpan, rest: Int) -> Range<Int> {
        // A tombstone contains only its key, so the event adds the revision.
        let kvCount = stored.byteCount + (isDelete ? ProtobufFieldWriter.numberCount(main) : 0)
        let count = WatchEventEncoder.size(isDelete: isDelete, main: main, storedBytes: stored.byteCount, previousFieldBytes: rest)
        // The extra bytes are for the field writer, which reserves room for the longest varint.
        bytes.reserveAdditionalCapacity(for: count + 32)
        bytes.append(0x5a)
        ProtobufFieldWriter.varint(UInt64(count), &bytes)
        let start = bytes.count
        if isDelete { ProtobufFieldWriter.number(0x08, 1, &bytes) }
        bytes.append(0x12)
        ProtobufFieldWriter.varint(UInt64(kvCount), &bytes)
        bytes.append(stored)
        if isDelete { ProtobufFieldWriter.number(0x18, main, &bytes) }
        return start..<bytes.count
    }

    /// The size of an event, without its own tag and length.
    static func size(isDelete: Bool, main: Int64, storedBytes: Int, previousFieldBytes: Int) -> Int {
        (isDelete ? 2 : 0) + ProtobufFieldWriter.bytesCount(storedBytes + (isDelete ? ProtobufFieldWriter.numberCount(main) : 0))
            + previousFieldBytes
    }

    consuming func block() -> WatchEventBlock { WatchEventBlock(bytes: bytes, ends: ends) }
}

extension WatchEventBlock {
    /// Where to split the events so that each message stays below `messageMax`, with `envelope` additional bytes. A single larger
    /// event is sent on its own. Empty when everything fits.
    func cuts(messageMax: Int, envelope: Int) -> [Int] {
        if count < 2 || bytes.count + envelope < messageMax { return [] }
        var cuts: [Int] = []
        var start = 0
        var previous = 0
        for end in ends {
            if previous > start && end - start + envelope >= messageMax {
                cuts.append(previous)
                start = previous
            }
            previous = end
        }
        return cuts
    }
}
