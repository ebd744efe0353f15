// Drops file-backed pages from this process's resident set; they stay in the kernel's page cache. This is useful after scanning a large
// file, and after startup, when most of the code will not run again. Pages that are needed later are faulted back in.
//
// Invariant: only read-only mappings are dropped (shared file mappings and executable code), so their pages equal the file. The caller must
// ensure that the mapping is not unmapped or moved during the call.

import Glibc

package enum MappedPages {
    package enum Kind: String {
        /// A file that is read through memory mapping.
        case data = "r--s"
        /// An executable or a shared library.
        case code = "r-xp"
    }

    /// Releases all pages of a file.
    package static func release(of path: String, _ kind: Kind) {
        var status = stat()
        guard unsafe stat(path, &status) == 0 else { return }
        // If /proc/self/maps cannot be read, nothing is released.
        for line in CurrentProcess.text("/proc/self/maps").split(separator: "\n") {
            // A line looks like this: 7f00-7f80 r--s 00000000 fe:00 1234   /path
            let words = line.split(separator: " ", maxSplits: 5, omittingEmptySubsequences: true)
            guard words.count > 4, words[1] == kind.rawValue, UInt64(words[4]) == UInt64(status.st_ino) else { continue }
            let bounds = words[0].split(separator: "-").compactMap { UInt($0, radix: 16) }
            guard bounds.count == 2, bounds[0] < bounds[1], let start = unsafe UnsafeMutableRawPointer(bitPattern: bounds[0])
            else { continue }
            _ = unsafe madvise(start, Int(bounds[1] - bounds[0]), MADV_DONTNEED)
        }
    }
}
