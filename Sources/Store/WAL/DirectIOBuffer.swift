// Aligned memory for writes that bypass the page cache: whole blocks, at addresses that are multiples of a block. The kernel
// accepts nothing else for such writes.
//
// Invariant: this value alone owns the mapping `memory` until `deinit`. The mapping begins at a page's address, and every range is
// checked against it before use.

import Glibc
import Linux
import Primitives

// Sendable: the value cannot be copied and alone owns its mapping, so the memory moves between threads with it.
@safe struct DirectIOBuffer: ~Copyable, @unchecked Sendable {
    /// The alignment for direct I/O: one memory page, which is at least the block and sector size of every supported file system and disk.
    static let blockBytes = 4096

    private let memory: UnsafeMutableRawBufferPointer

    /// Maps a zero-filled buffer of `count` bytes. Its pages use no memory until they are written.
    init(count: Int) throws(SystemError) {
        let mapped = unsafe mmap(nil, count, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0)
        guard let start = unsafe mapped, unsafe start != MAP_FAILED else { throw SystemError("mmap", "buffer of the log", code: errno) }
        unsafe memory = UnsafeMutableRawBufferPointer(start: start, count: count)
    }

    deinit { _ = unsafe munmap(memory.baseAddress, memory.count) }

    var count: Int { unsafe memory.count }

    static func isBoundary(_ offset: Int) -> Bool { offset & (blockBytes - 1) == 0 }

    static func roundedDown(_ count: Int) -> Int { count & ~(blockBytes - 1) }

    static func roundedUp(_ count: Int) -> Int { roundedDown(count + blockBytes - 1) }

    mutating func copy(_ bytes: [UInt8], _ range: Range<Int>, to start: Int) {
        check(start..<(start + range.count))
        invariant(range.lowerBound >= 0 && range.upperBound <= bytes.count, "a part of the bytes is copied")
        unsafe bytes.withUnsafeBytes { source in
            unsafe UnsafeMutableRawBufferPointer(rebasing: memory[start...])
                .copyMemory(from: UnsafeRawBufferPointer(rebasing: source[range]))
        }
    }

    mutating func zero(_ range: Range<Int>) {
        check(range)
        _ = unsafe UnsafeMutableRawBufferPointer(rebasing: memory[range]).initializeMemory(as: UInt8.self, repeating: 0)
    }

    /// Moves the bytes in `range` to the start of the buffer.
    mutating func moveToStart(_ range: Range<Int>) {
        check(range)
        unsafe memory.copyMemory(from: UnsafeRawBufferPointer(rebasing: memory[range]))
    }

    /// Fills the buffer from a file, as far as that reaches. Returns 0 or the error number.
    mutating func read(from descriptor: Int32, at offset: Int) -> Int32 {
        while unsafe pread(descriptor, memory.baseAddress, memory.count, offset) < 0 {
            if errno != EINTR { return errno }
        }
        return 0
    }

    func withBytes<R>(_ range: Range<Int>, _ body: (UnsafeRawBufferPointer) -> R) -> R {
        check(range)
        return unsafe body(UnsafeRawBufferPointer(rebasing: memory[range]))
    }

    private func check(_ range: Range<Int>) {
        invariant(range.lowerBound >= 0 && range.upperBound <= count, "a range of blocks lies within them")
    }
}
