// Saves the index as of one revision, in key order, while the store keeps serving. Concurrent changes have newer revisions, and compaction
// keeps what is still to be written (`RevisionPin`). Saving therefore blocks nothing and copies nothing.
//
//     numbers | orphans | { byte count | keys }... | 0
//     key     = prefix shared with the key before, length of the rest, the rest, 4 x versions + flags, versions, create, version, lease
//     version = main (minus that of the one before), 2 x sub + tombstone, stored bytes                  (all numbers are varints)
//
// The next start reads only later revisions from the store (`StoreLoader`).

import Primitives

/// Chunks of a saved index, to be written by another thread.
package struct SavedKeyIndexChunks: Sendable {
    private var chunks: [[UInt8]] = []

    fileprivate mutating func add(_ numbers: [UInt64]) {
        if !numbers.isEmpty { chunks.append([UInt8](unsafe numbers.span.bytes)) }
    }

    fileprivate mutating func add(_ bytes: [UInt8]) { chunks.append(bytes) }

    package func write(to file: any SavedKeyIndexWriter) { for portion in chunks { file.write(portion.rawSpan) } }
}

package struct KeyIndexSaveCursor {
    fileprivate let revisionPin: RevisionPin
    private var ready = SavedKeyIndexChunks()
    fileprivate var keys: [UInt8] = []
    /// The last key that was written.
    fileprivate var last: [UInt8] = []
    fileprivate var from: [UInt8] = []
    package fileprivate(set) var isFinished = false

    /// The number of revisions written between the previous saved index and this one.
    fileprivate let revisions: Int

    fileprivate init(_ hold: RevisionPin, revisions: Int, _ head: [UInt64], _ orphans: [UInt64]) {
        self.revisionPin = hold
        self.revisions = revisions
        ready.add(head)
        ready.add(orphans)
    }

    /// The index is saved as of this revision.
    package var revision: Int64 { revisionPin.revision }
    package var bytesReady: Int { keys.count }

    /// Returns what was encoded since the last call.
    package mutating func takeChunks() -> SavedKeyIndexChunks {
        if !keys.isEmpty {
            ready.add([UInt64(keys.count)])
            ready.add(keys)
        }
        if isFinished { ready.add([UInt64(0)]) }
        defer { (ready, keys) = (SavedKeyIndexChunks(), []) }
        return ready
    }
}

enum IncrementalKeyIndexFormat {
    /// Increment this whenever the meaning of the bytes changes. `SavedIndexTests` has a file of this layout.
    static let layout: UInt64 = 1001

    private static let (hasDetails, hasLease): (UInt64, UInt64) = (1, 2)

    // MARK: Writing

    /// Appends a key's versions up to the saved revision; nothing if the key did not exist yet.
    fileprivate static func append(_ ref: KeyIndex.Ref, _ index: KeyIndex, _ walk: inout KeyIndexSaveCursor, _ lease: (RawSpan) -> Int64) {
        let (entries, latest, revision) = (index.entries, index.entries.latest(ref), walk.revision)
        let isLatest = latest.revision.main <= revision
        var older = entries.historyCount(ref)
        if !isLatest { while older > 0, entries.historyItem(ref, older - 1).revision.main > revision { older -= 1 } }
        let versions = older + (isLatest ? 1 : 0)
        if versions == 0 { return }

        let key = index.key(ref)
        let shared = key.sharedPrefix(with: walk.last.rawSpan)
        ProtobufFieldWriter.varint(UInt64(shared), &walk.keys)
        ProtobufFieldWriter.varint(UInt64(key.byteCount - shared), &walk.keys)
        walk.keys.append(key.extracting(shared..<key.byteCount))
        walk.last.removeLast(walk.last.count - shared)
        walk.last.append(key.extracting(shared..<key.byteCount))

        // For a key changed after the saved revision, omit the create revision, version and lease: startup reads them from the later
        // record.
        let hasDetails = isLatest && !latest.isTombstone && (latest.version != 1 || latest.createRevision != latest.revision.main)
        let lease = isLatest && !latest.isTombstone ? lease(key) : 0
        ProtobufFieldWriter.varint(
            UInt64(versions) << 2 | (hasDetails ? IncrementalKeyIndexFormat.hasDetails : 0)
                | (lease != 0 ? IncrementalKeyIndexFormat.hasLease : 0),
            &walk.keys)
        var before: Int64 = 0
        for i in 0..<versions {
            let version = i < older ? entries.historyItem(ref, i) : latest
            ProtobufFieldWriter.varint(UInt64(version.revision.main - before), &walk.keys)
            ProtobufFieldWriter.varint(UInt64(version.revision.sub) << 1 | (version.isTombstone ? 1 : 0), &walk.keys)
            ProtobufFieldWriter.varint(UInt64(version.storedBytes), &walk.keys)
            before = version.revision.main
        }
        if hasDetails {
            ProtobufFieldWriter.varint(UInt64(latest.createRevision), &walk.keys)
            ProtobufFieldWriter.varint(UInt64(latest.version), &walk.keys)
        }
        if lease != 0 { ProtobufFieldWriter.varint(UInt64(bitPattern: lease), &walk.keys) }
    }

    // MARK: Reading

    /// Calls `take` for each version, in revision order within a key. Returns false if the file is damaged.
    static func read(
        _ file: any SavedKeyIndexReader, _ take: (_ key: RawSpan, _ version: KeyVersion, _ lease: Int64) -> Void
    ) -> Bool {
        var key: [UInt8] = []
        while let count = file.numbers(1)?[0] {
            if count == 0 { return true }
            guard count <= 1 << 32, let bytes = file.bytes(Int(count)) else { return false }
            var numbers = VarintSequenceReader(bytes.rawSpan)
            while !numbers.isAtEnd {
                guard let shared = numbers.next(), shared <= UInt64(key.count), let rest = numbers.next(),
                    let place = numbers.skip(rest), let head = numbers.next()
                else { return false }
                key.removeLast(key.count - Int(shared))
                key.append(bytes.rawSpan.extracting(place))
                guard read(head, &numbers, key, take) else { return false }
            }
        }
        return false
    }

    @inline(__always)
    private static func read(
        _ head: UInt64, _ numbers: inout VarintSequenceReader, _ key: [UInt8], _ take: (RawSpan, KeyVersion, Int64) -> Void
    ) -> Bool {
        var (main, left) = (Int64(0), head >> 2)
        while left > 0 {
            guard let step = numbers.next(), let sub = numbers.next(), let stored = numbers.next() else { return false }
            main += Int64(bitPattern: step)
            left -= 1
            var version = KeyVersion(
                revision: Revision(main: main, sub: Int64(sub >> 1)), isTombstone: sub & 1 == 1,
                storedBytes: UInt16(truncatingIfNeeded: stored))
            if !version.isTombstone { (version.createRevision, version.version) = (main, 1) }
            var lease: Int64 = 0
            if left == 0 {
                if head & hasDetails != 0 {
                    guard let create = numbers.next(), let number = numbers.next() else { return false }
                    (version.createRevision, version.version) = (Int64(bitPattern: create), Int64(bitPattern: number))
                }
                if head & hasLease != 0 {
                    guard let number = numbers.next() else { return false }
                    lease = Int64(bitPattern: number)
                }
            }
            take(key.rawSpan, version, lease)
        }
        return true
    }
}

/// Reads consecutive varints.
private struct VarintSequenceReader: ~Escapable {
    private let bytes: RawSpan
    private var offset = 0

    @_lifetime(copy bytes)
    init(_ bytes: RawSpan) { self.bytes = bytes }

    var isAtEnd: Bool { offset == bytes.byteCount }

    @inline(__always) @_lifetime(self: copy self)
    mutating func next() -> UInt64? { bytes.varint(at: &offset) }

    /// Skips `count` raw bytes and returns their range.
    @_lifetime(self: copy self)
    mutating func skip(_ count: UInt64) -> Range<Int>? {
        guard count <= UInt64(bytes.byteCount - offset) else { return nil }
        offset += Int(count)
        return offset - Int(count)..<offset
    }
}

extension KeyValueStore {
    /// Starts saving the index as of the current revision. Pass the cursor to `save` until it is finished. Keep the cursor until the store
    /// has adopted the file, because it pins the revision.
    package func beginIndexSave() -> KeyIndexSaveCursor {
        let head = [IncrementalKeyIndexFormat.layout] + revisionNumbers + [0, 0, UInt64(compactor.queues.orphans.count), 0, 0]
        return KeyIndexSaveCursor(RevisionPin(currentRevision, pinned), revisions: unsavedRevisions, head, compactor.queues.orphanNumbers)
    }

    /// Called when the store has adopted the saved index file, to record the revision at which it was saved.
    package func didSaveIndex(_ walk: KeyIndexSaveCursor) {
        savedRevision = walk.revision
        unsavedRevisions -= walk.revisions
    }

    /// Encodes up to `keysMost` more keys into the cursor. `lease` returns the lease ID of a key.
    package func save(_ walk: inout KeyIndexSaveCursor, keysMost: Int, lease: (RawSpan) -> Int64) {
        let index = index
        var scan = walk.from.isEmpty ? index.scanAll() : index.scan(from: walk.from.rawSpan, to: RawSpan(), isOpen: true)
        for _ in 0..<keysMost {
            let ref = index.next(&scan)
            if ref == 0 { return walk.isFinished = true }
            IncrementalKeyIndexFormat.append(ref, index, &walk, lease)
        }
        // The next call resumes at the following key, or after it if it has been removed by then.
        let following = index.next(&scan)
        if following == 0 { return walk.isFinished = true }
        walk.from = [UInt8](index.key(following))
    }
}
