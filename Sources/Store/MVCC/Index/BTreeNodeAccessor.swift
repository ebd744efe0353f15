// The parts that leaves and inner nodes of the key index have in common: up to 64 entries in key order, and the search among them.
//
//     count 4, prefix 4, 16 bytes that differ, entry references 64 x 4, heads 64 x 4, then what only inner nodes have
//
// A head is the four bytes of a key that follow the prefix shared by all keys of the node. A search mostly compares heads, which are
// contiguous in the node. Only ties and the last step read a key, which costs a cache miss. A prefix that is shorter than possible causes
// more ties, but no errors.
//
// Invariant: all keys of a node share its prefix, and each head matches its key. Keys are sorted, so it is enough that the first and the
// last key share the prefix.

import Primitives

struct BTreeNodeAccessor {
    typealias Ref = KeyArena.Ref

    static let fanout = 64
    static let prefixOffset = 4
    static let entriesOffset = 24
    static let headsOffset = entriesOffset + 4 * fanout
    static let bytes = headsOffset + 4 * fanout

    let arena: KeyArena
    let entries: KeyEntryAccessor

    @inline(__always)
    func count(_ node: Ref) -> Int { Int(arena.load32(node, 0)) }

    @inline(__always)
    func entry(_ node: Ref, _ slot: Int) -> Ref { arena.load32(node, BTreeNodeAccessor.entriesOffset + 4 * slot) }

    @inline(__always)
    private func head(_ node: Ref, _ slot: Int) -> UInt32 { arena.load32(node, BTreeNodeAccessor.headsOffset + 4 * slot) }

    /// Searches a node for `key`. Returns its slot, or the slot where it would be inserted.
    func search(_ node: Ref, for key: RawSpan) -> (slot: Int, found: Bool) {
        let count = count(node)
        if count == 0 { return (0, false) }
        let prefix = Int(arena.load32(node, BTreeNodeAccessor.prefixOffset))
        let wanted = BTreeNodeAccessor.head(key, prefix)
        var low = 0
        var high = count
        while low < high {
            let middle = (low + high) >> 1
            if head(node, middle) < wanted { low = middle + 1 } else { high = middle }
        }
        // Among the entries whose 4-byte head equals the key's, compare the full keys.
        high = low
        while high < count && head(node, high) == wanted { high += 1 }
        while low < high {
            let middle = (low + high) >> 1
            let order = entries.compareKey(entry(node, middle), key)
            if order == 0 { return (middle, true) }
            if order < 0 { low = middle + 1 } else { high = middle }
        }
        // The search above is valid only if the key has the node's common prefix. Otherwise it sorts before or after all of the node's
        // keys.
        if prefix > 0 && entries.sharedPrefix(entry(node, 0), key) < prefix {
            return (entries.compareKey(entry(node, 0), key) > 0 ? 0 : count, false)
        }
        return (low, false)
    }

    /// The key's four bytes at `offset`, zero-padded, as an integer that sorts like the bytes.
    @inline(__always)
    private static func head(_ key: RawSpan, _ offset: Int) -> UInt32 {
        if offset + 4 <= key.byteCount {
            return unsafe key.unsafeLoadUnaligned(fromByteOffset: offset, as: UInt32.self).bigEndian
        }
        var head: UInt32 = 0
        for i in offset..<offset + 4 {
            head =
                head << 8 | (i < key.byteCount ? UInt32(unsafe key.unsafeLoad(fromByteOffset: i, as: UInt8.self)) : 0)
        }
        return head
    }

    // MARK: Changing

    func insert(_ node: Ref, _ slot: Int, _ ref: Ref) {
        let count = count(node)
        for array in [BTreeNodeAccessor.entriesOffset, BTreeNodeAccessor.headsOffset] {
            arena.copy(node, array + 4 * slot, to: node, array + 4 * slot + 4, 4 * (count - slot))
        }
        arena.store32(node, 0, UInt32(count + 1))
        set(node, slot, ref)
    }

    func remove(_ node: Ref, _ slot: Int) {
        let count = count(node)
        for array in [BTreeNodeAccessor.entriesOffset, BTreeNodeAccessor.headsOffset] {
            arena.copy(node, array + 4 * slot + 4, to: node, array + 4 * slot, 4 * (count - slot - 1))
        }
        arena.store32(node, 0, UInt32(count - 1))
    }

    /// Stores an entry at `slot`, which must be its position in key order, and updates the slot's head.
    func set(_ node: Ref, _ slot: Int, _ ref: Ref) {
        arena.store32(node, BTreeNodeAccessor.entriesOffset + 4 * slot, ref)
        let count = count(node)
        let prefix = Int(arena.load32(node, BTreeNodeAccessor.prefixOffset))
        if slot == 0 || slot == count - 1 {
            // A new first or last key may not share the node's prefix. Comparing it with the entry at the opposite end detects that.
            let other = entry(node, slot == 0 ? count - 1 : 0)
            if count <= 2 || entries.sharedPrefix(ref, with: other) < prefix { return rebuild(node) }
        }
        arena.store32(node, BTreeNodeAccessor.headsOffset + 4 * slot, head(of: ref, prefix))
    }

    /// Updates `slot` after its entry was reallocated at `ref`. The key must be unchanged.
    @inline(__always)
    func move(_ node: Ref, _ slot: Int, to ref: Ref) {
        arena.store32(node, BTreeNodeAccessor.entriesOffset + 4 * slot, ref)
    }

    /// Moves the entries from slot `kept` on into the empty node `right`.
    func split(_ node: Ref, at kept: Int, to right: Ref) {
        let moved = count(node) - kept
        for array in [BTreeNodeAccessor.entriesOffset, BTreeNodeAccessor.headsOffset] {
            arena.copy(node, array + 4 * kept, to: right, array, 4 * moved)
        }
        arena.store32(right, BTreeNodeAccessor.prefixOffset, arena.load32(node, BTreeNodeAccessor.prefixOffset))
        arena.store32(node, 0, UInt32(kept))
        arena.store32(right, 0, UInt32(moved))
        extendPrefix(node)
        extendPrefix(right)
    }

    /// Appends all entries of the sibling node `right` to `node`.
    func join(_ node: Ref, _ right: Ref) {
        let count = count(node)
        let added = self.count(right)
        arena.copy(right, BTreeNodeAccessor.entriesOffset, to: node, BTreeNodeAccessor.entriesOffset + 4 * count, 4 * added)
        arena.store32(node, 0, UInt32(count + added))
        rebuild(node)
    }

    /// Lengthens the node's common prefix if all 4-byte heads start with the same two bytes, so that the heads distinguish keys better.
    private func extendPrefix(_ node: Ref) {
        let count = count(node)
        if count > 1 && (head(node, 0) ^ head(node, count - 1)) >> 16 == 0 { rebuild(node) }
    }

    private func rebuild(_ node: Ref) {
        let count = count(node)
        // With a single key the prefix would be the whole key, and the next key would shorten it again.
        let prefix = count < 2 ? 0 : entries.sharedPrefix(entry(node, 0), with: entry(node, count - 1))
        arena.store32(node, BTreeNodeAccessor.prefixOffset, UInt32(prefix))
        for slot in 0..<count {
            arena.store32(node, BTreeNodeAccessor.headsOffset + 4 * slot, head(of: entry(node, slot), prefix))
        }
    }

    private func head(of ref: Ref, _ prefix: Int) -> UInt32 {
        let key = unsafe arena.bytes(ref, entries.keyOffset(ref), entries.keyCount(ref))
        return BTreeNodeAccessor.head(key, prefix)
    }

    /// For tests: stops the process if the node's common prefix or any 4-byte head does not match its keys.
    func verify(_ node: Ref) {
        let prefix = Int(arena.load32(node, BTreeNodeAccessor.prefixOffset))
        let count = count(node)
        for slot in 0..<count {
            invariant(head(node, slot) == head(of: entry(node, slot), prefix), "heads are those of the keys")
            if slot > 0 {
                invariant(
                    entries.sharedPrefix(entry(node, 0), with: entry(node, slot)) >= prefix, "keys share the prefix")
            }
        }
    }
}
