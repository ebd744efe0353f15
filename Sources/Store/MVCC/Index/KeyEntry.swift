// What the index stores about one key, as a block of the arena:
//
//     single   len|flags 4, sub 4, mod 8                                              then the key
//     full     len|flags 4, sub 4, mod 8, create 8, version 8, history 4, count 4     then the key
//
// Most keys of most stores are written only once and fit `single`, which takes 16 bytes beside the key. The first change turns the
// entry into `full`. From then on the entry does not move, so that the queue of superseded revisions can refer to it.
//
// The newest revision is in the entry. Older ones are the history, oldest first, in a block of its own:
//
//     capacity 4, start 4, then 12 bytes each: main (top bits: tombstone, sized) 8, sub 4
//
// If a revision's `sub` and the size of its stored record both fit in 16 bits, the size is kept in the upper half of `sub`, and a flag is
// set. A response's length is thus known without reading the store, except for values above 64 KiB, at no cost in memory.
//
// A key is alive at revision R when its newest revision with main <= R is not a tombstone.

import Primitives

/// One version of a key as the index knows it.
struct KeyVersion: Equatable {
    var revision: Revision
    var isTombstone: Bool
    /// The size of this version's record in the store; 0 if the index does not know it.
    var storedBytes: UInt16 = 0
    /// Known only for a key's newest version. It is 0 for tombstones, and for older versions, where it must be read from the store.
    var createRevision: Int64 = 0
    var version: Int64 = 0
}

/// Reads and writes the key index's per-key entries, which are blocks in the arena. `KeyIndex` keeps them in key order.
struct KeyEntryAccessor {
    typealias Ref = KeyArena.Ref

    let arena: KeyArena

    private static let fullFlag: UInt32 = 1 << 31
    private static let tombstoneFlag: UInt32 = 1 << 30
    private static let sizedFlag: UInt32 = 1 << 29
    private static let lengthMask: UInt32 = (1 << 29) - 1
    static let keyBytesMax = Int(lengthMask)
    private static let singleHeader = 16
    private static let fullHeader = 40
    private static let tombstoneBit: UInt64 = 1 << 63
    private static let sizedBit: UInt64 = 1 << 62

    // MARK: Reading

    @inline(__always)
    func keyCount(_ ref: Ref) -> Int { Int(arena.load32(ref, 0) & KeyEntryAccessor.lengthMask) }

    /// The offset of the key within the entry's block, after the header.
    @inline(__always)
    func keyOffset(_ ref: Ref) -> Int {
        arena.load32(ref, 0) & KeyEntryAccessor.fullFlag != 0 ? KeyEntryAccessor.fullHeader : KeyEntryAccessor.singleHeader
    }

    /// Negative, zero or positive when the entry's key sorts before, equal to or after `key`.
    @inline(__always)
    func compareKey(_ ref: Ref, _ key: RawSpan) -> Int {
        let word = arena.load32(ref, 0)
        let header = word & KeyEntryAccessor.fullFlag != 0 ? KeyEntryAccessor.fullHeader : KeyEntryAccessor.singleHeader
        return arena.compare(ref, header, Int(word & KeyEntryAccessor.lengthMask), with: key)
    }

    /// The number of leading bytes that the entry's key and `key` have in common.
    @inline(__always)
    func sharedPrefix(_ ref: Ref, _ key: RawSpan) -> Int {
        arena.sharedPrefix(ref, keyOffset(ref), keyCount(ref), with: key)
    }

    func sharedPrefix(_ ref: Ref, with other: Ref) -> Int {
        let key = unsafe arena.bytes(other, keyOffset(other), keyCount(other))
        return sharedPrefix(ref, key)
    }

    @inline(__always)
    func isTombstone(_ ref: Ref) -> Bool { arena.load32(ref, 0) & KeyEntryAccessor.tombstoneFlag != 0 }

    /// The key's newest version, which may be a tombstone.
    @inline(__always)
    func latest(_ ref: Ref) -> KeyVersion {
        let word = arena.load32(ref, 0)
        let mod = Int64(bitPattern: arena.load64(ref, 8))
        let isTombstone = word & KeyEntryAccessor.tombstoneFlag != 0
        let (sub, storedBytes) = KeyEntryAccessor.parts(arena.load32(ref, 4), isSized: word & KeyEntryAccessor.sizedFlag != 0)
        let revision = Revision(main: mod, sub: sub)
        if isTombstone { return KeyVersion(revision: revision, isTombstone: true) }
        if word & KeyEntryAccessor.fullFlag == 0 {
            return KeyVersion(
                revision: revision, isTombstone: false, storedBytes: storedBytes, createRevision: mod, version: 1)
        }
        return KeyVersion(
            revision: revision, isTombstone: false, storedBytes: storedBytes,
            createRevision: Int64(bitPattern: arena.load64(ref, 16)), version: Int64(bitPattern: arena.load64(ref, 24)))
    }

    @inline(__always)
    private static func parts(_ sub: UInt32, isSized: Bool) -> (sub: Int64, storedBytes: UInt16) {
        isSized ? (Int64(sub & 0xffff), UInt16(truncatingIfNeeded: sub >> 16)) : (Int64(sub), 0)
    }

    /// The key's version as of revision `main`, which may be a tombstone; nil if the key had none yet.
    @inline(__always)
    func version(_ ref: Ref, at main: Int64) -> KeyVersion? {
        if Int64(bitPattern: arena.load64(ref, 8)) <= main { return latest(ref) }
        return olderVersion(ref, before: Revision(main: main + 1))
    }

    /// The key's version as seen inside the transaction after revision `main`, once that has made `changes` changes.
    @inline(__always)
    func version(_ ref: Ref, at main: Int64, changes: Int) -> KeyVersion? {
        changes == 0 ? version(ref, at: main) : version(ref, before: Revision(main: main + 1, sub: Int64(changes)))
    }

    private func version(_ ref: Ref, before revision: Revision) -> KeyVersion? {
        let newest = latest(ref)
        return newest.revision < revision ? newest : olderVersion(ref, before: revision)
    }

    private func olderVersion(_ ref: Ref, before revision: Revision) -> KeyVersion? {
        let count = historyCount(ref)
        guard count > 0 else { return nil }
        var low = 0
        var high = count
        while low < high {
            let middle = (low + high) / 2
            if historyItem(ref, middle).revision < revision { low = middle + 1 } else { high = middle }
        }
        return low == 0 ? nil : historyItem(ref, low - 1)
    }

    func historyCount(_ ref: Ref) -> Int {
        arena.load32(ref, 0) & KeyEntryAccessor.fullFlag == 0 ? 0 : Int(arena.load32(ref, 36))
    }

    /// Item `i` of the key's history of superseded versions, where 0 is the oldest.
    func historyItem(_ ref: Ref, _ i: Int) -> KeyVersion {
        let block = arena.load32(ref, 32)
        let offset = 8 + 12 * (Int(arena.load32(block, 4)) + i)
        let main = arena.load64(block, offset)
        let (sub, storedBytes) = KeyEntryAccessor.parts(
            arena.load32(block, offset + 8), isSized: main & KeyEntryAccessor.sizedBit != 0)
        return KeyVersion(
            revision: Revision(main: Int64(bitPattern: main & ~(KeyEntryAccessor.tombstoneBit | KeyEntryAccessor.sizedBit)), sub: sub),
            isTombstone: main & KeyEntryAccessor.tombstoneBit != 0, storedBytes: storedBytes)
    }

    // MARK: Writing

    /// Creates an entry with `version` as its only revision.
    func make(_ key: RawSpan, _ version: KeyVersion) -> Ref {
        invariant(key.byteCount <= Int(KeyEntryAccessor.lengthMask), "a key of \(key.byteCount) bytes")
        // A tombstone always gets the full layout: the compaction queue refers to its entry, which must therefore never move.
        let isSingle = !version.isTombstone && version.version == 1 && version.createRevision == version.revision.main
        let header = isSingle ? KeyEntryAccessor.singleHeader : KeyEntryAccessor.fullHeader
        let ref = arena.allocate(header + key.byteCount)
        arena.store32(ref, 0, UInt32(key.byteCount) | (isSingle ? 0 : KeyEntryAccessor.fullFlag))
        if !isSingle { arena.store64(ref, 32, 0) }
        setLatest(ref, version)
        arena.write(ref, header, key)
        return ref
    }

    /// Makes `version` the newest revision and moves the previous one to the history. Returns the entry, which may have moved.
    func advance(_ ref: Ref, _ version: KeyVersion) -> Ref {
        let before = latest(ref)
        invariant(before.revision < version.revision, "revision \(version.revision) follows \(before.revision)")
        let full = makeFull(ref)
        appendHistory(full, before)
        setLatest(full, version)
        return full
    }

    /// Records how many bytes the newest revision takes in the store.
    @inline(__always)
    func setStoredBytes(_ ref: Ref, _ count: Int) {
        let sub = arena.load32(ref, 4)
        guard sub <= 0xffff, count <= 0xffff else { return }
        arena.store32(ref, 0, arena.load32(ref, 0) | KeyEntryAccessor.sizedFlag)
        arena.store32(ref, 4, sub | UInt32(truncatingIfNeeded: count) << 16)
    }

    /// Removes the oldest revision from the history and returns it.
    func dropOldest(_ ref: Ref) -> KeyVersion {
        let count = historyCount(ref)
        invariant(count > 0, "an entry with a superseded revision has a history")
        let oldest = historyItem(ref, 0)
        let block = arena.load32(ref, 32)
        let capacity = Int(arena.load32(block, 0))
        arena.store32(ref, 36, UInt32(count - 1))
        if count == 1 {
            arena.free(block, 8 + 12 * capacity)
            arena.store32(ref, 32, 0)
        } else {
            arena.store32(block, 4, arena.load32(block, 4) + 1)
            if capacity >= 8 && (count - 1) * 4 <= capacity { moveHistory(ref, capacity: (count - 1) * 2) }
        }
        return oldest
    }

    func free(_ ref: Ref) {
        let word = arena.load32(ref, 0)
        let isFull = word & KeyEntryAccessor.fullFlag != 0
        if isFull {
            let block = arena.load32(ref, 32)
            if block != 0 { arena.free(block, 8 + 12 * Int(arena.load32(block, 0))) }
        }
        arena.free(
            ref, (isFull ? KeyEntryAccessor.fullHeader : KeyEntryAccessor.singleHeader) + Int(word & KeyEntryAccessor.lengthMask))
    }

    private func setLatest(_ ref: Ref, _ version: KeyVersion) {
        let word = arena.load32(ref, 0)
        let bare = word & ~(KeyEntryAccessor.tombstoneFlag | KeyEntryAccessor.sizedFlag)
        arena.store32(ref, 0, version.isTombstone ? bare | KeyEntryAccessor.tombstoneFlag : bare)
        arena.store32(ref, 4, UInt32(version.revision.sub))
        arena.store64(ref, 8, UInt64(bitPattern: version.revision.main))
        if word & KeyEntryAccessor.fullFlag != 0 {
            arena.store64(ref, 16, UInt64(bitPattern: version.createRevision))
            arena.store64(ref, 24, UInt64(bitPattern: version.version))
        }
    }

    private func makeFull(_ ref: Ref) -> Ref {
        let word = arena.load32(ref, 0)
        if word & KeyEntryAccessor.fullFlag != 0 { return ref }
        let count = Int(word & KeyEntryAccessor.lengthMask)
        let full = arena.allocate(KeyEntryAccessor.fullHeader + count)
        arena.store32(full, 0, word | KeyEntryAccessor.fullFlag)
        arena.store64(full, 32, 0)
        arena.copy(ref, KeyEntryAccessor.singleHeader, to: full, KeyEntryAccessor.fullHeader, count)
        arena.free(ref, KeyEntryAccessor.singleHeader + count)
        return full
    }

    private func appendHistory(_ ref: Ref, _ version: KeyVersion) {
        let count = historyCount(ref)
        if count == 0 {
            let capacity = 1
            let block = arena.allocate(8 + 12 * capacity)
            arena.store32(block, 0, UInt32(capacity))
            arena.store32(block, 4, 0)
            arena.store32(ref, 32, block)
        } else {
            let block = arena.load32(ref, 32)
            let end = Int(arena.load32(block, 4)) + count
            if end == Int(arena.load32(block, 0)) { moveHistory(ref, capacity: max(3, count * 2)) }
        }
        let block = arena.load32(ref, 32)
        let offset = 8 + 12 * (Int(arena.load32(block, 4)) + count)
        arena.store64(
            block, offset,
            UInt64(bitPattern: version.revision.main) | (version.isTombstone ? KeyEntryAccessor.tombstoneBit : 0)
                | (version.storedBytes > 0 ? KeyEntryAccessor.sizedBit : 0))
        arena.store32(block, offset + 8, UInt32(version.revision.sub) | UInt32(version.storedBytes) << 16)
        arena.store32(ref, 36, UInt32(count + 1))
    }

    private func moveHistory(_ ref: Ref, capacity wanted: Int) {
        let count = historyCount(ref)
        let old = arena.load32(ref, 32)
        let start = Int(arena.load32(old, 4))
        let capacity = (KeyArena.capacity(8 + 12 * wanted) - 8) / 12
        let block = arena.allocate(8 + 12 * capacity)
        arena.store32(block, 0, UInt32(capacity))
        arena.store32(block, 4, 0)
        arena.copy(old, 8 + 12 * start, to: block, 8, 12 * count)
        arena.free(old, 8 + 12 * Int(arena.load32(old, 0)))
        arena.store32(ref, 32, block)
    }
}
