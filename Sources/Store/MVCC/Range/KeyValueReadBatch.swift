// Key-value pairs of a response that have been located in the index but not yet read from the store. Locating is cheap and must run on the
// member's thread. Reading is the expensive part and may run on any thread (`ChunkReader`).
//
//     cursor.find -> revisions, and pairs that the store does not have yet -> read(view) -> fields of the response

import Primitives

package struct KeyValueReadBatch: Sendable {
    /// The tag of `kvs` in a RangeResponse.
    static let rangeTag: UInt8 = 0x12

    private let tag: UInt8
    private var keysOnly: Bool
    private var omitsLeases: Bool
    private var revisions: [UInt8] = []
    /// Parts of the response that are already encoded. `places` records how they interleave with the pairs still to be read (`revisions`).
    private var ready: [UInt8] = []
    private var places: [(revisions: Int, ready: Int)] = []
    /// The approximate encoded size of the pairs.
    private var bytesCount = 0

    package init() { self.init(RangeOptions(), field: KeyValueReadBatch.rangeTag) }

    init(_ options: RangeOptions, field tag: UInt8) {
        keysOnly = options.keysOnly
        omitsLeases = options.omitsLeases
        self.tag = tag
    }

    /// Clears the pairs and keeps the memory for another response.
    mutating func reset(_ options: RangeOptions) {
        keysOnly = options.keysOnly
        omitsLeases = options.omitsLeases
        bytesCount = 0
        revisions.removeAll(keepingCapacity: true)
        guard !places.isEmpty else { return }
        ready.removeAll(keepingCapacity: true)
        places.removeAll(keepingCapacity: true)
    }

    /// Adds a pair by copying its encoded KeyValue. Used for pairs that are not committed yet, and so cannot be read from the store.
    mutating func add(stored: RawSpan) {
        addEncoded { [tag, keysOnly, omitsLeases] in
            guard keysOnly else { return ProtobufFieldWriter.bytes(tag, stored, &$0) }
            ProtobufFieldWriter.pairWithoutValue(tag, stored, omitsLease: omitsLeases, &$0)
        }
    }

    mutating func add(_ version: KeyVersion) {
        RevisionKey.append(version.revision, isTombstone: false, to: &revisions)
        if !keysOnly { bytesCount += Int(version.storedBytes) + 8 }
    }

    mutating func addEncoded(_ text: [UInt8]) { if !text.isEmpty { addEncoded { $0 += text } } }

    /// Adds already encoded bytes, which `body` appends, after the pairs added so far.
    mutating func addEncoded(_ body: (inout [UInt8]) -> Void) {
        body(&ready)
        if places.last?.revisions == revisions.count { places.removeLast() }
        places.append((revisions.count, ready.count))
    }

    /// Appends everything to a response. `view`: a view of the same store, opened when the pairs were located or later.
    package func read(_ view: any StoreView, into bytes: inout [UInt8]) {
        if keysOnly { view.ignoringValues { readAll(view, &bytes) } } else { readAll(view, &bytes) }
    }

    private func readAll(_ view: any StoreView, _ bytes: inout [UInt8]) {
        bytes.reserveCapacity(bytes.count + bytesCount + ready.count)
        var (revision, done) = (0, 0)
        for place in places {
            read(revision..<place.revisions, view, &bytes)
            bytes.append(done..<place.ready, of: ready)
            (revision, done) = place
        }
        read(revision..<revisions.count, view, &bytes)
    }

    private func read(_ range: Range<Int>, _ view: any StoreView, _ bytes: inout [UInt8]) {
        if range.isEmpty { return }
        var missing = 0
        view.get(.key, each: RevisionKey.putCount, of: revisions.rawSpan.extracting(range)) {
            guard let stored = $0 else { return missing += 1 }
            if keysOnly { return ProtobufFieldWriter.pairWithoutValue(tag, stored, omitsLease: omitsLeases, &bytes) }
            ProtobufFieldWriter.bytes(tag, stored, &bytes)
        }
        if missing > 0 { view.failMissing("\(missing) revisions") }
    }
}

extension RangeCursor {
    /// Locates a range's next pairs, up to `keysMax` keys and an estimated cost of `weightMax` bytes. The result may be empty while deleted
    /// keys are skipped, so call this until the cursor is finished. Keep the cursor alive until the pairs are read, because it protects
    /// them from compaction.
    mutating func find(
        _ store: KeyValueStore, field tag: UInt8, after text: [UInt8], weightMax: Int, keysMax: Int
    ) throws(KeyValueError) -> KeyValueReadBatch {
        try check(store)
        let options = options
        var pairs = KeyValueReadBatch(options, field: tag)
        pairs.addEncoded(text)
        let firstPending = store.records.firstPending
        var (weightLeft, keysLeft) = (weightMax, keysMax)
        advance(store, stepsMax: 10_000) { version in
            if version.revision >= firstPending {
                store.records.withStored(version.revision) { pairs.add(stored: $0) }
            } else {
                pairs.add(version)
            }
            weightLeft -= options.weight(version)
            keysLeft -= 1
            return weightLeft > 0 && keysLeft > 0
        }
        return pairs
    }
}
