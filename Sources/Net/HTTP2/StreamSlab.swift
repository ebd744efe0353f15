// A slab allocator for the streams of one session. Streams have stable addresses and are identified by slot index. A reused slot keeps the
// capacity of its buffers.

import Primitives

@safe @usableFromInline struct StreamSlab<Stream: ~Copyable>: ~Copyable {
    @inlinable static var chunkShift: Int { 4 }
    @inlinable static var chunkCount: Int { 1 << chunkShift }

    /// Each chunk is allocated and initialised as a whole, and freed in deinit.
    @usableFromInline var chunks: [UnsafeMutablePointer<Stream>] = unsafe []
    private var free: [Int32] = []
    private let blank: () -> Stream

    init(_ blank: @escaping () -> Stream) { self.blank = blank }

    deinit { freeChunks() }

    /// Frees all streams and resets the slots. No pointer to a stream may be in use.
    mutating func removeAll() {
        freeChunks()
        unsafe chunks = []
        free = []
    }

    private func freeChunks() {
        // This uses indices because the formatter would break `for unsafe chunk in`.
        for i in unsafe chunks.indices {
            unsafe chunks[i].deinitialize(count: Self.chunkCount)
            unsafe chunks[i].deallocate()
        }
    }

    @inlinable var slotCount: Int { unsafe chunks.count << Self.chunkShift }

    mutating func allocate() -> Int {
        if let slot = free.popLast() { return Int(slot) }
        let base = slotCount
        let chunk = UnsafeMutablePointer<Stream>.allocate(capacity: Self.chunkCount)
        for i in 0..<Self.chunkCount { unsafe (chunk + i).initialize(to: blank()) }
        unsafe chunks.append(chunk)
        for i in (1..<Self.chunkCount).reversed() { free.append(Int32(base + i)) }
        return base
    }

    mutating func deallocate(_ slot: Int) { free.append(Int32(slot)) }

    /// The pointer is valid as long as the slab exists. Callers must only use their own slot.
    @inlinable @inline(__always)
    func pointer(_ slot: Int) -> UnsafeMutablePointer<Stream> {
        unsafe chunks[slot >> Self.chunkShift] + (slot & (Self.chunkCount - 1))
    }
}
