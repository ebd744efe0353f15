// The in-memory index of all keys, in byte order, each with its revisions. It finds the revisions for a response without reading values.
//
// A B+tree of up to 64 entries a node over the blocks of KeyArena:
//
//     leaf   a node (BTreeNodeAccessor) whose middle 16 bytes are: next 4, previous 4, alive 8 (one bit an entry)
//     inner  a node of the smallest entry below each child; then child references 64 x 4 and the number of alive keys
//            below each 64 x 4
//
// Invariants, checked by `verify`:
// - keys ascend along the leaves; the smallest entry below a child is what its parent says;
// - the alive bit of an entry is clear exactly when its newest revision is a tombstone;
// - the number of alive keys below a child is what its parent says, so that counting a range is two descents;
// - the keys of a node (of an inner one: the smallest below each child) share the prefix, and heads are theirs.

import Primitives

final class KeyIndex {
    typealias Ref = KeyArena.Ref

    /// A position among the leaves. It is valid until the index changes.
    struct Position {
        fileprivate var leaf: Ref
        fileprivate var slot: Int
    }

    let arena: KeyArena
    let entries: KeyEntryAccessor
    private let nodes: BTreeNodeAccessor

    /// The number of keys in the index, including deleted keys that have not been compacted yet.
    private(set) var count = 0
    /// The number of keys that exist now.
    private(set) var aliveCount = 0

    private var root: Ref
    private var firstLeaf: Ref
    /// The number of inner levels above the leaves.
    private var height = 0
    /// The path of the last root-to-leaf search: the inner node, and the position of the chosen child, at each level.
    private var pathNode = [Ref](repeating: 0, count: 12)
    private var pathChild = [Int](repeating: 0, count: 12)
    /// Whether `pathNode` and `pathChild` are still valid. Splitting a node or removing an entry invalidates them.
    private var hasPath = false
    /// Never read. It keeps the compiler from optimizing away the loads in `prefetch`.
    var prefetchSink: UInt64 = 0

    private static let fanout = BTreeNodeAccessor.fanout
    private static let leafBytes = BTreeNodeAccessor.bytes
    private static let childrenOffset = BTreeNodeAccessor.bytes
    private static let aliveOffset = BTreeNodeAccessor.bytes + 4 * fanout
    private static let innerBytes = BTreeNodeAccessor.bytes + 8 * fanout
    private static let nextOffset = 8
    private static let previousOffset = 12
    private static let fewEntries = 16
    private static let mergedMax = 48

    init() {
        arena = KeyArena()
        entries = KeyEntryAccessor(arena: arena)
        nodes = BTreeNodeAccessor(arena: arena, entries: entries)
        root = 0
        firstLeaf = 0
        root = makeLeaf()
        firstLeaf = root
    }

    /// Loads what `save` has written; nil if it cannot be read.
    init?(_ file: any SavedKeyIndexReader) {
        guard let numbers = file.numbers(5), let arena = KeyArena(file) else { return nil }
        self.arena = arena
        entries = KeyEntryAccessor(arena: arena)
        nodes = BTreeNodeAccessor(arena: arena, entries: entries)
        (root, firstLeaf) = (Ref(numbers[0]), Ref(numbers[1]))
        (height, count, aliveCount) = (Int(numbers[2]), Int(numbers[3]), Int(numbers[4]))
    }

    func save(to file: any SavedKeyIndexWriter) {
        file.write([UInt64(root), UInt64(firstLeaf)] + [height, count, aliveCount].map { UInt64($0) })
        arena.save(to: file)
    }

    // MARK: Lookups

    /// The reference of the key's entry; 0 if the key is not in the index.
    func find(_ key: RawSpan) -> Ref {
        var node = root
        var level = 0
        while level < height {
            node = arena.load32(node, KeyIndex.childrenOffset + 4 * child(of: node, for: key))
            level += 1
        }
        let (slot, found) = nodes.search(node, for: key)
        return found ? entry(node, slot) : 0
    }

    /// The key's version as of revision `main`; nil if the key did not exist or was deleted then.
    func version(of key: RawSpan, at main: Int64) -> KeyVersion? {
        let ref = find(key)
        guard ref != 0, let version = entries.version(ref, at: main), !version.isTombstone else { return nil }
        return version
    }

    /// The first entry whose key is not before `key`.
    func lowerBound(_ key: RawSpan) -> Position {
        var node = root
        var level = 0
        while level < height {
            node = arena.load32(node, KeyIndex.childrenOffset + 4 * child(of: node, for: key))
            level += 1
        }
        return Position(leaf: node, slot: nodes.search(node, for: key).slot)
    }

    /// An iteration over a part of the index. It is valid until the index changes.
    struct Scan {
        fileprivate var position: Position
        /// The position at which the scan ends (exclusive). Leaf 0 means the end of the index.
        fileprivate var end: Position
        /// The leaf for which `deleteLast` last searched the tree. Further deletions in that leaf reuse the path.
        fileprivate var descended: Ref = 0
        /// The leaf whose entries `prefetch` has loaded.
        fileprivate var prefetchedLeaf: Ref = 0
    }

    /// Iterates over all keys from `from` on, and below `to` unless `isOpen` is true.
    func scan(from: RawSpan, to: RawSpan, isOpen: Bool) -> Scan {
        let first = lowerBound(from)
        if isOpen { return Scan(position: first, end: Position(leaf: 0, slot: 0)) }
        if from.compare(to) >= 0 { return Scan(position: first, end: first) }
        return Scan(position: first, end: lowerBound(to))
    }

    func scanAll() -> Scan {
        Scan(position: Position(leaf: firstLeaf, slot: 0), end: Position(leaf: 0, slot: 0))
    }

    /// Returns the scan's next entry, including deleted keys; 0 at the end.
    @inline(__always)
    func next(_ scan: inout Scan) -> Ref {
        while true {
            let leaf = scan.position.leaf
            let limit = leaf == scan.end.leaf ? scan.end.slot : Int(arena.load32(leaf, 0))
            if scan.position.slot < limit {
                let ref = entry(leaf, scan.position.slot)
                scan.position.slot += 1
                return ref
            }
            if !advance(&scan) { return 0 }
        }
    }

    /// Returns the scan's next entry whose key is not deleted; 0 at the end.
    @inline(__always)
    func nextAlive(_ scan: inout Scan) -> Ref {
        while true {
            let leaf = scan.position.leaf
            let limit = leaf == scan.end.leaf ? scan.end.slot : KeyIndex.fanout
            if scan.position.slot < limit {
                let rest = arena.load64(leaf, 16) >> UInt64(scan.position.slot)
                let slot = scan.position.slot + rest.trailingZeroBitCount
                if rest != 0 && slot < limit {
                    scan.position.slot = slot + 1
                    return entry(leaf, slot)
                }
            }
            if !advance(&scan) { return 0 }
        }
    }

    /// For long scans: prefetches the remaining entries of the leaf into the CPU cache. Keys written at different times lie far apart in
    /// memory. A tight loop overlaps about a dozen cache misses, whereas the scan would stall on each one in sequence.
    @inline(__always)
    func prefetch(_ scan: inout Scan) {
        guard scan.prefetchedLeaf != scan.position.leaf else { return }
        scan.prefetchedLeaf = scan.position.leaf
        prefetch(scan.position)
    }

    private func prefetch(_ from: Position) {
        var sum: UInt64 = 0
        for slot in stride(from: from.slot, to: nodes.count(from.leaf), by: 1) { sum &+= arena.load64(entry(from.leaf, slot), 8) }
        prefetchSink = sum
    }

    /// Iterates backwards: returns the scan's last remaining entry and excludes it from the scan; 0 if none is left.
    func previous(_ scan: inout Scan) -> Ref {
        if scan.end.leaf == 0 {
            var node = root
            for _ in 0..<height { node = arena.load32(node, KeyIndex.childrenOffset + 4 * (nodes.count(node) - 1)) }
            scan.end = Position(leaf: node, slot: nodes.count(node))
        }
        while scan.end.slot == 0, scan.end.leaf != scan.position.leaf {
            let leaf = arena.load32(scan.end.leaf, KeyIndex.previousOffset)
            scan.end = Position(leaf: leaf, slot: nodes.count(leaf))
        }
        if scan.end.leaf == scan.position.leaf && scan.end.slot <= scan.position.slot { return 0 }
        scan.end.slot -= 1
        return entry(scan.end.leaf, scan.end.slot)
    }

    private func advance(_ scan: inout Scan) -> Bool {
        let leaf = scan.position.leaf
        let following = leaf == scan.end.leaf ? 0 : arena.load32(leaf, KeyIndex.nextOffset)
        if following == 0 {
            scan.end = scan.position
            return false
        }
        scan.position = Position(leaf: following, slot: 0)
        return true
    }

    /// Returns an entry's key without copying it. The bytes are valid until the entry changes.
    @inline(__always)
    @_lifetime(borrow self)
    func key(_ ref: Ref) -> RawSpan {
        let view = unsafe arena.bytes(ref, entries.keyOffset(ref), entries.keyCount(ref))
        return unsafe _overrideLifetime(view, borrowing: self)
    }

    /// The number of existing keys with from <= key < to, in logarithmic time.
    func countAlive(from: RawSpan, to: RawSpan) -> Int { max(0, aliveBefore(to) - aliveBefore(from)) }

    func countAlive(from: RawSpan) -> Int { aliveCount - aliveBefore(from) }

    private func aliveBefore(_ key: RawSpan) -> Int {
        var node = root
        var total = 0
        var level = 0
        while level < height {
            let child = child(of: node, for: key)
            for i in 0..<child { total += Int(arena.load32(node, KeyIndex.aliveOffset + 4 * i)) }
            node = arena.load32(node, KeyIndex.childrenOffset + 4 * child)
            level += 1
        }
        let slot = nodes.search(node, for: key).slot
        let before: UInt64 = slot == 64 ? ~0 : (1 << UInt64(slot)) - 1
        return total + (arena.load64(node, 16) & before).nonzeroBitCount
    }

    // MARK: Changing

    /// The result of writing a revision.
    struct WriteResult {
        var entry: Ref
        /// The newest revision before this one, if the key was in the index.
        var before: KeyVersion?
        var after: KeyVersion
    }

    /// Records a put.
    func put(_ key: RawSpan, _ revision: Revision) -> WriteResult {
        let (leaf, slot, found) = descend(key)
        if !found {
            let version = KeyVersion(
                revision: revision, isTombstone: false, createRevision: revision.main, version: 1)
            let ref = entries.make(key, version)
            insert(ref, isAlive: true, leaf: leaf, slot: slot)
            return WriteResult(entry: ref, before: nil, after: version)
        }
        let ref = entry(leaf, slot)
        let before = entries.latest(ref)
        let version =
            before.isTombstone
            ? KeyVersion(revision: revision, isTombstone: false, createRevision: revision.main, version: 1)
            : KeyVersion(
                revision: revision, isTombstone: false, createRevision: before.createRevision,
                version: before.version + 1)
        return advance(ref, before, version, leaf: leaf, slot: slot)
    }

    /// Records the deletion of an existing key.
    func delete(_ key: RawSpan, _ revision: Revision) -> WriteResult {
        let (leaf, slot, found) = descend(key)
        invariant(found, "a key that is deleted is in the index")
        let ref = entry(leaf, slot)
        let before = entries.latest(ref)
        invariant(!before.isTombstone, "a key that is deleted is alive")
        return advance(ref, before, KeyVersion(revision: revision, isTombstone: true), leaf: leaf, slot: slot)
    }

    /// Records the deletion of the key that `nextAlive` has just returned, without invalidating the scan. It searches the tree only once
    /// per leaf. Nothing else may change the index until the scan is over.
    func deleteLast(of scan: inout Scan, _ revision: Revision) -> WriteResult {
        let (leaf, slot) = (scan.position.leaf, scan.position.slot - 1)
        let ref = entry(leaf, slot)
        if scan.descended != leaf {
            let found = descend(key(ref))
            invariant(found.found && found.leaf == leaf, "a key that is deleted is in the index")
            scan.descended = leaf
        }
        let before = entries.latest(ref)
        invariant(!before.isTombstone, "a key that is deleted is alive")
        return advance(ref, before, KeyVersion(revision: revision, isTombstone: true), leaf: leaf, slot: slot)
    }

    /// Records a revision loaded from the store. A key's revisions must arrive in ascending order. Fastest when the keys ascend too.
    func restore(_ key: RawSpan, _ version: KeyVersion) -> WriteResult {
        let (leaf, slot, found) = descendFromLast(key)
        if !found {
            let ref = entries.make(key, version)
            insert(ref, isAlive: !version.isTombstone, leaf: leaf, slot: slot)
            return WriteResult(entry: ref, before: nil, after: version)
        }
        let ref = entry(leaf, slot)
        return advance(ref, entries.latest(ref), version, leaf: leaf, slot: slot)
    }

    /// Removes a deleted key that has no history left.
    func remove(_ ref: Ref) {
        invariant(
            entries.isTombstone(ref) && entries.historyCount(ref) == 0, "only a dead key without history is removed")
        let (leaf, slot, found) = descend(key(ref))
        invariant(found && entry(leaf, slot) == ref, "a key that is removed is in the index")
        removeSlot(leaf, slot)
        entries.free(ref)
        count -= 1
    }

    private func advance(_ ref: Ref, _ before: KeyVersion, _ version: KeyVersion, leaf: Ref, slot: Int) -> WriteResult {
        let moved = entries.advance(ref, version)
        if moved != ref {
            nodes.move(leaf, slot, to: moved)
            if slot == 0 { moveSmallest(moved) }
        }
        if before.isTombstone != version.isTombstone {
            let bit: UInt64 = 1 << UInt64(slot)
            let alive = arena.load64(leaf, 16)
            arena.store64(leaf, 16, version.isTombstone ? alive & ~bit : alive | bit)
            addAlive(version.isTombstone ? -1 : 1)
        }
        return WriteResult(entry: moved, before: before, after: version)
    }

    // MARK: The tree

    @inline(__always)
    private func entry(_ leaf: Ref, _ slot: Int) -> Ref { nodes.entry(leaf, slot) }

    /// The only child that may contain `key`: the last one whose smallest key is not greater than it.
    @inline(__always)
    private func child(of node: Ref, for key: RawSpan) -> Int {
        let (slot, found) = nodes.search(node, for: key)
        return found ? slot : max(0, slot - 1)
    }

    private func descend(_ key: RawSpan) -> (leaf: Ref, slot: Int, found: Bool) {
        var node = root
        var level = 0
        while level < height {
            let child = child(of: node, for: key)
            pathNode[level] = node
            pathChild[level] = child
            node = arena.load32(node, KeyIndex.childrenOffset + 4 * child)
            level += 1
        }
        let (slot, found) = nodes.search(node, for: key)
        hasPath = true
        return (node, slot, found)
    }

    /// Like `descend`, but faster for nearby keys: starts at the parent of the last leaf found, if the key belongs under that parent.
    private func descendFromLast(_ key: RawSpan) -> (leaf: Ref, slot: Int, found: Bool) {
        guard hasPath, height > 0 else { return descend(key) }
        let parent = pathNode[height - 1]
        let child = child(of: parent, for: key)
        let leaf = arena.load32(parent, KeyIndex.childrenOffset + 4 * child)
        // Search from the root if the key is before this parent's first leaf, or in or after its last: it may belong to another parent.
        guard child > 0 || entries.compareKey(nodes.entry(parent, 0), key) <= 0,
            child < nodes.count(parent) - 1 || arena.load32(leaf, KeyIndex.nextOffset) == 0
        else { return descend(key) }
        pathChild[height - 1] = child
        let (slot, found) = nodes.search(leaf, for: key)
        return (leaf, slot, found)
    }

    private func makeLeaf() -> Ref {
        let leaf = arena.allocate(KeyIndex.leafBytes)
        for offset in stride(from: 0, to: 24, by: 8) { arena.store64(leaf, offset, 0) }
        return leaf
    }

    private func makeInner() -> Ref {
        let inner = arena.allocate(KeyIndex.innerBytes)
        for offset in stride(from: 0, to: 24, by: 8) { arena.store64(inner, offset, 0) }
        return inner
    }

    private func addAlive(_ delta: Int) {
        aliveCount += delta
        for level in 0..<height {
            let offset = KeyIndex.aliveOffset + 4 * pathChild[level]
            arena.store32(pathNode[level], offset, UInt32(Int(arena.load32(pathNode[level], offset)) + delta))
        }
    }

    /// Records `ref` as the smallest entry of the last searched leaf (or of the node at level `top`) in the ancestors that refer to it.
    private func setSmallest(_ ref: Ref, below top: Int? = nil) {
        var level = (top ?? height) - 1
        while level >= 0 {
            nodes.set(pathNode[level], pathChild[level], ref)
            if pathChild[level] > 0 { return }
            level -= 1
        }
    }

    /// Updates the ancestors of the last searched leaf after its smallest entry was reallocated at `ref`. The key is unchanged.
    private func moveSmallest(_ ref: Ref) {
        var level = height - 1
        while level >= 0 {
            nodes.move(pathNode[level], pathChild[level], to: ref)
            if pathChild[level] > 0 { return }
            level -= 1
        }
    }

    private func insert(_ ref: Ref, isAlive: Bool, leaf: Ref, slot: Int) {
        count += 1
        if isAlive { addAlive(1) }
        let size = Int(arena.load32(leaf, 0))
        if size < KeyIndex.fanout {
            insertSlot(ref, isAlive, leaf, slot)
            if slot == 0 { setSmallest(ref) }
            return
        }
        let right = makeLeaf()
        let following = arena.load32(leaf, KeyIndex.nextOffset)
        arena.store32(right, KeyIndex.nextOffset, following)
        arena.store32(right, KeyIndex.previousOffset, leaf)
        arena.store32(leaf, KeyIndex.nextOffset, right)
        if following != 0 { arena.store32(following, KeyIndex.previousOffset, right) }
        // When keys arrive in order, the old leaf stays full instead of being split in half.
        let kept = slot == size && following == 0 ? size : size / 2
        let alive = arena.load64(leaf, 16)
        if kept < size {
            nodes.split(leaf, at: kept, to: right)
            arena.store64(right, 16, alive >> UInt64(kept))
            arena.store64(leaf, 16, alive & ((1 << UInt64(kept)) - 1))
        }
        if slot < kept || (slot == kept && kept < size) {
            insertSlot(ref, isAlive, leaf, slot)
            if slot == 0 { setSmallest(ref) }
        } else {
            insertSlot(ref, isAlive, right, slot - kept)
        }
        addSibling(
            right, smallest: entry(right, 0), alive: arena.load64(right, 16).nonzeroBitCount, above: height)
    }

    private func insertSlot(_ ref: Ref, _ isAlive: Bool, _ leaf: Ref, _ slot: Int) {
        nodes.insert(leaf, slot, ref)
        let bits = arena.load64(leaf, 16)
        let below: UInt64 = (1 << UInt64(slot)) - 1
        arena.store64(leaf, 16, (bits & below) | ((bits & ~below) << 1) | (isAlive ? 1 << UInt64(slot) : 0))
    }

    /// After a split, inserts the new node `sibling` to the right of the node at `level` on the search path. Splits ancestors if necessary.
    private func addSibling(_ sibling: Ref, smallest: Ref, alive: Int, above level: Int) {
        hasPath = false
        if level == 0 {
            let old = root
            let inner = makeInner()
            let oldSmallest = height == 0 ? entry(old, 0) : nodes.entry(old, 0)
            insertChild(inner, 0, old, oldSmallest, aliveCount - alive)
            insertChild(inner, 1, sibling, smallest, alive)
            root = inner
            height += 1
            invariant(height < pathNode.count, "the tree has \(height) levels")
            return
        }
        let node = pathNode[level - 1]
        let place = pathChild[level - 1]
        let offset = KeyIndex.aliveOffset + 4 * place
        arena.store32(node, offset, UInt32(Int(arena.load32(node, offset)) - alive))
        let size = Int(arena.load32(node, 0))
        if size < KeyIndex.fanout {
            insertChild(node, place + 1, sibling, smallest, alive)
            return
        }
        let right = makeInner()
        let kept = place == size - 1 ? size - 1 : size / 2
        for array in [KeyIndex.childrenOffset, KeyIndex.aliveOffset] {
            arena.copy(node, array + 4 * kept, to: right, array, 4 * (size - kept))
        }
        nodes.split(node, at: kept, to: right)
        if place < kept {
            insertChild(node, place + 1, sibling, smallest, alive)
        } else {
            insertChild(right, place + 1 - kept, sibling, smallest, alive)
        }
        var moved = 0
        for i in 0..<Int(arena.load32(right, 0)) { moved += Int(arena.load32(right, KeyIndex.aliveOffset + 4 * i)) }
        addSibling(right, smallest: nodes.entry(right, 0), alive: moved, above: level - 1)
    }

    private func insertChild(_ node: Ref, _ place: Int, _ child: Ref, _ smallest: Ref, _ alive: Int) {
        let size = Int(arena.load32(node, 0))
        for array in [KeyIndex.childrenOffset, KeyIndex.aliveOffset] {
            arena.copy(node, array + 4 * place, to: node, array + 4 * place + 4, 4 * (size - place))
        }
        arena.store32(node, KeyIndex.childrenOffset + 4 * place, child)
        arena.store32(node, KeyIndex.aliveOffset + 4 * place, UInt32(alive))
        nodes.insert(node, place, smallest)
    }

    private func removeChild(_ node: Ref, _ place: Int) {
        let size = Int(arena.load32(node, 0))
        for array in [KeyIndex.childrenOffset, KeyIndex.aliveOffset] {
            arena.copy(node, array + 4 * place + 4, to: node, array + 4 * place, 4 * (size - place - 1))
        }
        nodes.remove(node, place)
    }

    private func removeSlot(_ leaf: Ref, _ slot: Int) {
        hasPath = false
        let size = Int(arena.load32(leaf, 0))
        nodes.remove(leaf, slot)
        let bits = arena.load64(leaf, 16)
        let below: UInt64 = (1 << UInt64(slot)) - 1
        arena.store64(leaf, 16, (bits & below) | ((bits >> 1) & ~below))
        if size > 1 && slot == 0 { setSmallest(entry(leaf, 0)) }
        if size - 1 < KeyIndex.fewEntries { mergeIfSparse(level: height) }
    }

    /// Called when the node at `level` on the search path has few entries left. Merges it with a sibling if both easily fit into one node,
    /// or removes it if it is empty.
    private func mergeIfSparse(level: Int) {
        if level == 0 {
            while height > 0 && arena.load32(root, 0) == 1 {
                let only = arena.load32(root, KeyIndex.childrenOffset)
                arena.free(root, KeyIndex.innerBytes)
                root = only
                height -= 1
            }
            return
        }
        let parent = pathNode[level - 1]
        let place = pathChild[level - 1]
        let node = arena.load32(parent, KeyIndex.childrenOffset + 4 * place)
        let size = Int(arena.load32(node, 0))
        let isLeaf = level == height
        if size == 0 {
            // Remove an empty node directly instead of merging it, because it may have no sibling, or only siblings that are too large to
            // merge.
            if isLeaf { unlink(node) }
            arena.free(node, isLeaf ? KeyIndex.leafBytes : KeyIndex.innerBytes)
            removeChild(parent, place)
            if place == 0 && arena.load32(parent, 0) > 0 { setSmallest(nodes.entry(parent, 0), below: level - 1) }
        } else {
            let siblings = Int(arena.load32(parent, 0))
            if place + 1 < siblings, canJoin(parent, place) {
                join(parent, place, isLeaf)
            } else if place > 0, canJoin(parent, place - 1) {
                join(parent, place - 1, isLeaf)
            } else {
                return
            }
        }
        if Int(arena.load32(parent, 0)) < KeyIndex.fewEntries { mergeIfSparse(level: level - 1) }
    }

    private func canJoin(_ parent: Ref, _ left: Int) -> Bool {
        let a = arena.load32(parent, KeyIndex.childrenOffset + 4 * left)
        let b = arena.load32(parent, KeyIndex.childrenOffset + 4 * (left + 1))
        return Int(arena.load32(a, 0) + arena.load32(b, 0)) <= KeyIndex.mergedMax
    }

    /// Merges child `left + 1` of `parent` into child `left`, and frees it.
    private func join(_ parent: Ref, _ left: Int, _ isLeaf: Bool) {
        let a = arena.load32(parent, KeyIndex.childrenOffset + 4 * left)
        let b = arena.load32(parent, KeyIndex.childrenOffset + 4 * (left + 1))
        let sizeA = Int(arena.load32(a, 0))
        let sizeB = Int(arena.load32(b, 0))
        if isLeaf {
            arena.store64(a, 16, arena.load64(a, 16) | (arena.load64(b, 16) << UInt64(sizeA)))
            unlink(b)
        } else {
            for array in [KeyIndex.childrenOffset, KeyIndex.aliveOffset] {
                arena.copy(b, array, to: a, array + 4 * sizeA, 4 * sizeB)
            }
        }
        nodes.join(a, b)
        let alive =
            arena.load32(parent, KeyIndex.aliveOffset + 4 * left)
            + arena.load32(parent, KeyIndex.aliveOffset + 4 * (left + 1))
        arena.store32(parent, KeyIndex.aliveOffset + 4 * left, alive)
        arena.free(b, isLeaf ? KeyIndex.leafBytes : KeyIndex.innerBytes)
        removeChild(parent, left + 1)
    }

    private func unlink(_ leaf: Ref) {
        let following = arena.load32(leaf, KeyIndex.nextOffset)
        let previous = arena.load32(leaf, KeyIndex.previousOffset)
        if following != 0 { arena.store32(following, KeyIndex.previousOffset, previous) }
        if previous != 0 { arena.store32(previous, KeyIndex.nextOffset, following) } else { firstLeaf = following }
    }

    // MARK: Checking

    /// For tests: visits the whole tree, and stops the process when an invariant is violated.
    func verify() {
        var leaves: [Ref] = []
        let alive = verify(root, level: 0, smallest: nil, &leaves)
        invariant(alive == aliveCount, "\(alive) keys are alive, \(aliveCount) counted")
        var leaf = firstLeaf
        var previous: Ref = 0
        var seen = 0
        var last: Ref = 0
        for expected in leaves {
            invariant(leaf == expected, "leaves are linked in order")
            invariant(arena.load32(leaf, KeyIndex.previousOffset) == previous, "leaves are linked backwards")
            for slot in 0..<Int(arena.load32(leaf, 0)) {
                let ref = entry(leaf, slot)
                if last != 0 { invariant(key(last).compare(key(ref)) < 0, "keys ascend") }
                let bit = arena.load64(leaf, 16) >> UInt64(slot) & 1
                invariant((bit == 1) == !entries.isTombstone(ref), "alive bits match the entries")
                last = ref
                seen += 1
            }
            previous = leaf
            leaf = arena.load32(leaf, KeyIndex.nextOffset)
        }
        invariant(leaf == 0 && seen == count, "\(seen) entries in the leaves, \(count) counted")
    }

    private func verify(_ node: Ref, level: Int, smallest: Ref?, _ leaves: inout [Ref]) -> Int {
        let size = Int(arena.load32(node, 0))
        nodes.verify(node)
        if level == height {
            leaves.append(node)
            invariant(size > 0 || height == 0, "only an empty index has an empty leaf")
            if let smallest { invariant(entry(node, 0) == smallest, "a parent knows a leaf's smallest entry") }
            let bits = arena.load64(node, 16)
            invariant(size == 64 || bits >> UInt64(size) == 0, "no alive bit beyond the entries")
            return bits.nonzeroBitCount
        }
        invariant(size > 0, "an inner node has children")
        if let smallest { invariant(nodes.entry(node, 0) == smallest, "a parent knows a child's smallest entry") }
        var total = 0
        for i in 0..<size {
            let below = verify(
                arena.load32(node, KeyIndex.childrenOffset + 4 * i), level: level + 1, smallest: nodes.entry(node, i),
                &leaves)
            invariant(
                below == Int(arena.load32(node, KeyIndex.aliveOffset + 4 * i)),
                "a parent knows how many keys are alive below")
            total += below
        }
        return total
    }
}
