// Makes sure that a file is read from the disk and not from memory. When the kernel cannot write a page, it reports the error once,
// to whoever syncs, and then treats the page as written. Readers would see data that the disk never got. A process that reads
// another one's file therefore drops the cached pages first.

import CLinux
import Glibc

package enum PageCache {
    /// Writes pending data and drops every cached copy. Throws when the disk refuses; the lost data was never synced. Returns how
    /// many pages stayed in memory nevertheless.
    @discardableResult
    package static func forget(_ path: String) throws(SystemError) -> Int {
        let descriptor = unsafe open(path, O_RDONLY | O_CLOEXEC)
        guard descriptor >= 0 else { throw SystemError("open", path) }
        defer { close(descriptor) }
        guard fdatasync(descriptor) == 0 else { throw SystemError("fdatasync", path) }
        let code = posix_fadvise(descriptor, 0, 0, POSIX_FADV_DONTNEED)
        guard code == 0 else { throw SystemError("fadvise", path, code: code) }
        // In a file system in memory, there is nothing else than these copies.
        return unsafe memoryFileSystems.contains(covey_file_system(path)) ? 0 : keptPages(descriptor)
    }

    /// The ids of tmpfs and ramfs.
    private static let memoryFileSystems: Set<UInt32> = [0x0102_1994, 0x8584_58f6]

    /// The number of a file's pages that are in memory.
    package static func keptPages(_ descriptor: Int32) -> Int {
        var status = stat()
        guard unsafe fstat(descriptor, &status) == 0, status.st_size > 0 else { return 0 }
        let size = Int(status.st_size)
        guard let map = unsafe mmap(nil, size, PROT_READ, MAP_SHARED, descriptor, 0), unsafe map != MAP_FAILED else { return 0 }
        defer { _ = unsafe munmap(map, size) }
        var pages = [UInt8](repeating: 0, count: (size + 4095) / 4096)
        guard unsafe mincore(map, size, &pages) == 0 else { return 0 }
        return pages.reduce(0) { $0 + Int($1 & 1) }
    }
}
