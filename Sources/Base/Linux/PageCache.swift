// Evicts a file from the page cache, so that it is read from disk. After a failed writeback, the kernel reports the error once, to the
// process that syncs, and then marks the page clean. Readers would see data that never reached the disk, so a process that reads a file
// written by another one evicts it first.

import CLinux
import Glibc

package enum PageCache {
    /// Syncs the file and evicts its cached pages. Throws if the sync fails; the data that is lost then was never acknowledged as synced.
    /// Returns the number of pages that remain cached.
    @discardableResult
    package static func evict(_ path: String) throws(SystemError) -> Int {
        let descriptor = unsafe open(path, O_RDONLY | O_CLOEXEC)
        guard descriptor >= 0 else { throw SystemError("open", path) }
        defer { close(descriptor) }
        guard fdatasync(descriptor) == 0 else { throw SystemError("fdatasync", path) }
        let code = posix_fadvise(descriptor, 0, 0, POSIX_FADV_DONTNEED)
        guard code == 0 else { throw SystemError("fadvise", path, code: code) }
        // On an in-memory file system the cached pages are the only copy, so they are not counted.
        return unsafe memoryFileSystems.contains(covey_file_system(path)) ? 0 : cachedPages(descriptor)
    }

    /// The magic numbers of tmpfs and ramfs.
    private static let memoryFileSystems: Set<UInt32> = [0x0102_1994, 0x8584_58f6]

    /// The number of a file's pages that are in memory.
    package static func cachedPages(_ descriptor: Int32) -> Int {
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
