// Facts about this process from /proc.

import CLinux
import Glibc

package enum CurrentProcess {
    /// The fields of /proc/self/statm, which are numbers of pages.
    package enum MemoryKind: Int {
        case virtual = 0
        case resident = 1
        /// The part of the memory that is mapped to files.
        case files = 2
    }

    /// The process's memory use of this kind, in bytes; nil if the kernel does not report it.
    package static func bytes(_ memory: MemoryKind) -> Int? {
        let words = text("/proc/self/statm").split(separator: " ")
        guard words.count > memory.rawValue, let pages = Int(words[memory.rawValue]) else { return nil }
        return pages * sysconf(Int32(_SC_PAGESIZE))
    }

    /// Reads a file in /proc, whose size is not known in advance. Empty when it cannot be read.
    package static func text(_ path: String) -> String {
        let descriptor = unsafe open(path, O_RDONLY | O_CLOEXEC)
        guard descriptor >= 0 else { return "" }
        defer { close(descriptor) }
        var (bytes, buffer): ([UInt8], [UInt8]) = ([], [UInt8](repeating: 0, count: 16 << 10))
        while true {
            let count = unsafe buffer.withUnsafeMutableBytes { unsafe read(descriptor, $0.baseAddress, $0.count) }
            guard count > 0 else { return String(decoding: bytes, as: UTF8.self) }
            bytes += buffer[..<count]
        }
    }

    /// Returns free heap pages to the kernel. Without this call, the allocator only returns the free pages at the end of the heap.
    @Sendable package static func releaseFreeHeap() { malloc_trim(0) }
}
