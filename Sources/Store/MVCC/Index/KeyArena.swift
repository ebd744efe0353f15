// The allocator for the key index. Keys, tree nodes and histories are raw blocks, addressed by 32-bit references. As Swift objects, a
// million keys would each cost a header, a retain and a cache miss; a block costs only its bytes.
//
// This is the one file of MVCC with raw memory. What makes it sound:
// - A reference is (chunk number << 17 | offset in 8-byte units) and comes only from `allocate`; reference 0 is never given
//   out, so it means "none".
// - A block stays where it is until `free`, and its owner (KeyIndex) keeps exactly one owning reference to it.
// - Every load and store names an offset inside the block that was allocated; debug builds check it against the chunk.
// - Views of a block do not outlive the call they are taken for, and nobody frees that block meanwhile.

import Primitives

@safe final class KeyArena {
    typealias Ref = UInt32

    private static let chunkShift: UInt32 = 17
    private static let chunkUnits = 1 << 17
    private static let chunkBytes = chunkUnits * 8
    /// References can address this many chunks of 1 MiB, which allows an index of 32 GiB.
    private static let chunksMax = 1 << 15
    private static let exactUnits = 64
    /// Larger blocks get chunks of their own, which are released when the block is freed.
    private static let smallUnitsMax = chunkUnits / 4

    /// The number of size classes.
    private static var classes: Int { sizeClass(smallUnitsMax).index + 1 }

    /// The address of each chunk. The table is allocated in full, but its memory is only touched as chunks are added.
    private let chunks: UnsafeMutablePointer<UnsafeMutableRawPointer?>
    private var chunkCount = 0
    private var ownedChunks: [(first: Int, count: Int)] = []
    /// The bump allocator for small blocks: the reference of the next free 8-byte unit in the current chunk, and of that chunk's end.
    private var bumpOffset: Int = 0
    private var bumpEnd: Int = 0
    /// The head of the free list for each size class. The first four bytes of a free block refer to the next one.
    private var freed: [Ref]
    /// Reusable chunk ranges of freed large blocks: their first chunk numbers, keyed by their length in chunks.
    private var freedLarge: [Int: [Int]] = [:]

    /// The size of all blocks in use, rounded up as they were allocated.
    private(set) var usedBytes = 0
    private(set) var allocatedBytes = 0

    init() {
        unsafe chunks = .allocate(capacity: KeyArena.chunksMax)
        freed = [Ref](repeating: 0, count: KeyArena.classes)
    }

    /// Loads what `save` has written; nil if it cannot be read.
    init?(_ file: any SavedKeyIndexReader) {
        unsafe chunks = .allocate(capacity: KeyArena.chunksMax)
        freed = []
        guard let numbers = file.numbers(5), let freed = file.numbers(KeyArena.classes), let owned = file.numbers(3 * Int(numbers[4]))
        else { return nil }
        (chunkCount, bumpOffset, bumpEnd) = (Int(numbers[0]), Int(numbers[1]), Int(numbers[2]))
        usedBytes = Int(numbers[3])
        self.freed = freed.map { Ref($0) }
        for i in stride(from: 0, to: owned.count, by: 3) {
            let (first, count, bytes) = (Int(owned[i]), Int(owned[i + 1]), Int(owned[i + 2]))
            ownedChunks.append((first, count))
            if bytes == 0 {
                for i in 0..<count { unsafe (chunks + first + i).initialize(to: nil) }
                freedLarge[count, default: []].append(first)
                continue
            }
            mapChunks(first, count)
            guard let base = unsafe chunks[first], unsafe file.read(into: .init(start: base, count: bytes)) else { return nil }
        }
    }

    /// Writes the arena's memory verbatim to a saved index.
    func save(to file: any SavedKeyIndexWriter) {
        let owned = ownedChunks.map { (first: $0.first, count: $0.count, bytes: savedBytes($0.first, $0.count)) }
        file.write([chunkCount, bumpOffset, bumpEnd, usedBytes, owned.count].map { UInt64($0) })
        file.write(freed.map { UInt64($0) })
        file.write(owned.flatMap { [UInt64($0.first), UInt64($0.count), UInt64($0.bytes)] })
        for part in owned where part.bytes > 0 {
            if let base = unsafe chunks[part.first] { file.write(unsafe RawSpan(_unsafeStart: base, byteCount: part.bytes)) }
        }
    }

    /// The number of bytes to save: zero for free chunks, and only the used part of the chunk that is currently being allocated from.
    private func savedBytes(_ first: Int, _ count: Int) -> Int {
        if unsafe chunks[first] == nil { return 0 }
        let start = first << Int(KeyArena.chunkShift)
        return bumpEnd == start + KeyArena.chunkUnits ? (bumpOffset - start) * 8 : count * KeyArena.chunkBytes
    }

    deinit {
        for owned in ownedChunks {
            if let base = unsafe chunks[owned.first] { unsafe base.deallocate() }
        }
        unsafe chunks.deallocate()
    }

    // MARK: Blocks

    /// Returns a block of at least `bytes` bytes. Its content is undefined.
    func allocate(_ bytes: Int) -> Ref {
        let units = max(1, (bytes + 7) >> 3)
        if units > KeyArena.smallUnitsMax { return allocateLarge(units) }
        let size = KeyArena.sizeClass(units)
        usedBytes += size.units * 8
        let head = freed[size.index]
        if head != 0 {
            freed[size.index] = load32(head, 0)
            return head
        }
        if bumpOffset + size.units > bumpEnd {
            // Start a new chunk. The unused end of the old one is wasted, usually a few hundred bytes per MiB.
            let chunk = addChunks(1)
            bumpOffset = chunk << Int(KeyArena.chunkShift)
            bumpEnd = bumpOffset + KeyArena.chunkUnits
            if chunk == 0 { bumpOffset += 1 }
        }
        let ref = Ref(bumpOffset)
        bumpOffset += size.units
        return ref
    }

    /// Frees a block. `bytes`: the size with which it was allocated.
    func free(_ ref: Ref, _ bytes: Int) {
        invariant(ref != 0, "a block is freed")
        let units = max(1, (bytes + 7) >> 3)
        if units > KeyArena.smallUnitsMax { return freeLarge(ref, units) }
        let size = KeyArena.sizeClass(units)
        usedBytes -= size.units * 8
        store32(ref, 0, freed[size.index])
        freed[size.index] = ref
    }

    /// The real size of a block for which this many bytes were requested.
    static func capacity(_ bytes: Int) -> Int {
        let units = max(1, (bytes + 7) >> 3)
        return units > smallUnitsMax ? units * 8 : sizeClass(units).units * 8
    }

    /// Sizes up to 512 bytes have a class each. Above that there are four classes for each doubling.
    private static func sizeClass(_ units: Int) -> (index: Int, units: Int) {
        if units <= exactUnits { return (units - 1, units) }
        let exponent = Int.bitWidth - 1 - (units - 1).leadingZeroBitCount
        let step = 1 << (exponent - 2)
        let rounded = (units + step - 1) & ~(step - 1)
        let quarter = (rounded - (1 << exponent)) >> (exponent - 2)
        return (exactUnits + (exponent - 6) * 4 + quarter - 1, rounded)
    }

    private func addChunks(_ count: Int) -> Int {
        let first = chunkCount
        invariant(first + count <= KeyArena.chunksMax, "the key index outgrew its \(KeyArena.chunksMax) MiB")
        chunkCount += count
        ownedChunks.append((first, count))
        mapChunks(first, count)
        return first
    }

    private func mapChunks(_ first: Int, _ count: Int) {
        let base = UnsafeMutableRawPointer.allocate(byteCount: count * KeyArena.chunkBytes, alignment: 16)
        for i in 0..<count { unsafe (chunks + first + i).initialize(to: base + i * KeyArena.chunkBytes) }
        allocatedBytes += count * KeyArena.chunkBytes
    }

    private func allocateLarge(_ units: Int) -> Ref {
        let count = (units + KeyArena.chunkUnits) / KeyArena.chunkUnits
        usedBytes += units * 8
        let first: Int
        if let reused = freedLarge[count]?.popLast() {
            first = reused
            mapChunks(first, count)
        } else {
            first = addChunks(count)
        }
        // The first unit is skipped, because reference 0 means "none".
        return Ref(first << Int(KeyArena.chunkShift) + 1)
    }

    private func freeLarge(_ ref: Ref, _ units: Int) {
        let first = Int(ref >> KeyArena.chunkShift)
        let count = (units + KeyArena.chunkUnits) / KeyArena.chunkUnits
        usedBytes -= units * 8
        allocatedBytes -= count * KeyArena.chunkBytes
        if let base = unsafe chunks[first] { unsafe base.deallocate() }
        for i in 0..<count { unsafe chunks[first + i] = nil }
        freedLarge[count, default: []].append(first)
    }

    // MARK: Bytes of a block

    @inline(__always)
    private func address(_ ref: Ref) -> UnsafeMutableRawPointer {
        assert(ref != 0 && Int(ref >> KeyArena.chunkShift) < chunkCount, "reference \(ref)")
        let base = unsafe chunks[Int(ref >> KeyArena.chunkShift)].unsafelyUnwrapped
        return unsafe base + Int(ref & UInt32(KeyArena.chunkUnits - 1)) << 3
    }

    @inline(__always)
    func load32(_ ref: Ref, _ offset: Int) -> UInt32 {
        unsafe address(ref).load(fromByteOffset: offset, as: UInt32.self)
    }

    @inline(__always)
    func store32(_ ref: Ref, _ offset: Int, _ value: UInt32) {
        unsafe address(ref).storeBytes(of: value, toByteOffset: offset, as: UInt32.self)
    }

    /// Loads eight bytes from a block. `offset` need not be aligned.
    @inline(__always)
    func load64(_ ref: Ref, _ offset: Int) -> UInt64 {
        unsafe address(ref).loadUnaligned(fromByteOffset: offset, as: UInt64.self)
    }

    @inline(__always)
    func store64(_ ref: Ref, _ offset: Int, _ value: UInt64) {
        unsafe address(ref).storeBytes(of: value, toByteOffset: offset, as: UInt64.self)
    }

    /// Borrows bytes of a block. The compiler does not track their lifetime, so the caller must not use them after the block is freed.
    @unsafe @inline(__always)
    @_lifetime(immortal)
    func bytes(_ ref: Ref, _ offset: Int, _ count: Int) -> RawSpan {
        let view = unsafe RawSpan(_unsafeStart: address(ref) + offset, byteCount: count)
        return unsafe _overrideLifetime(view, copying: ())
    }

    @inline(__always)
    func compare(_ ref: Ref, _ offset: Int, _ count: Int, with other: RawSpan) -> Int {
        unsafe RawSpan(_unsafeStart: address(ref) + offset, byteCount: count).compare(other)
    }

    /// The length of the common prefix of `other` and the given bytes of a block.
    func sharedPrefix(_ ref: Ref, _ offset: Int, _ count: Int, with other: RawSpan) -> Int {
        let base = unsafe address(ref) + offset
        let shorter = min(count, other.byteCount)
        var i = 0
        while i &+ 8 <= shorter {
            let a = unsafe base.loadUnaligned(fromByteOffset: i, as: UInt64.self)
            let b = unsafe other.unsafeLoadUnaligned(fromByteOffset: i, as: UInt64.self)
            if a != b { return i &+ (a ^ b).littleEndian.trailingZeroBitCount >> 3 }
            i &+= 8
        }
        while i < shorter {
            let a = unsafe base.load(fromByteOffset: i, as: UInt8.self)
            let b = unsafe other.unsafeLoad(fromByteOffset: i, as: UInt8.self)
            if a != b { return i }
            i &+= 1
        }
        return i
    }

    func write(_ ref: Ref, _ offset: Int, _ bytes: RawSpan) {
        let target = unsafe address(ref) + offset
        unsafe bytes.withUnsafeBytes {
            if let source = $0.baseAddress { unsafe target.copyMemory(from: source, byteCount: $0.count) }
        }
    }

    /// Copies bytes within a block, where the ranges may overlap, or from one block to another.
    @inline(__always)
    func copy(_ source: Ref, _ from: Int, to target: Ref, _ offset: Int, _ count: Int) {
        if count > 0 { unsafe (address(target) + offset).copyMemory(from: address(source) + from, byteCount: count) }
    }
}
