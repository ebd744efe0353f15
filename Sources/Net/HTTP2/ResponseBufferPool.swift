// A pool of buffers for large responses. Growing a new buffer each time costs more than the response itself: every doubling copies the
// content, and the kernel clears and maps fresh memory page by page.
//
// All sessions of a loop share one pool. Its size is bounded, so that a burst of large responses does not pin memory.

package final class ResponseBufferPool {
    /// The capacities of the buffers that are pooled. Smaller buffers stay with their streams, and larger ones are too rare to keep.
    package static let bufferBytes = 16_384..<(2 << 20)
    package static let bytesMax = 8 << 20

    private var buffers: [[UInt8]] = []
    package private(set) var bytes = 0

    package init() {}

    /// Returns a pooled buffer, or a new empty one.
    package func take() -> [UInt8] {
        guard let buffer = buffers.popLast() else { return [] }
        bytes -= buffer.capacity
        return buffer
    }

    /// Returns a buffer's memory to the pool, discarding its content.
    package func recycle(_ buffer: inout [UInt8]) {
        var mine: [UInt8] = []
        swap(&mine, &buffer)
        guard ResponseBufferPool.bufferBytes.contains(mine.capacity), bytes + mine.capacity <= ResponseBufferPool.bytesMax else { return }
        mine.removeAll(keepingCapacity: true)
        bytes += mine.capacity
        buffers.append(mine)
    }
}
