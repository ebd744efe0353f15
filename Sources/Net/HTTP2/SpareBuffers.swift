// Keeps the buffers of large answers for later ones. Growing a new buffer each time costs more than the answer itself: every
// doubling copies the content, and the kernel clears and maps fresh memory page by page.
//
// All sessions of a loop share one. The amount that is kept is bounded, so that a burst of large answers does not stay in memory.

package final class SpareBuffers {
    /// Smaller buffers stay with their streams, and larger ones are rare.
    package static let bufferBytes = 16_384..<(2 << 20)
    package static let bytesMax = 8 << 20

    private var buffers: [[UInt8]] = []
    package private(set) var bytes = 0

    package init() {}

    /// Returns a buffer for a large answer, which may be a new one.
    package func take() -> [UInt8] {
        guard let buffer = buffers.popLast() else { return [] }
        bytes -= buffer.capacity
        return buffer
    }

    /// Takes over the memory of a buffer, whose content is lost.
    package func give(_ buffer: inout [UInt8]) {
        var mine: [UInt8] = []
        swap(&mine, &buffer)
        guard SpareBuffers.bufferBytes.contains(mine.capacity), bytes + mine.capacity <= SpareBuffers.bytesMax else { return }
        mine.removeAll(keepingCapacity: true)
        bytes += mine.capacity
        buffers.append(mine)
    }
}
