// Releases mapped pages of files that the process no longer needs. Such pages count as its memory, although the system also has
// them in its cache. This is useful after reading through a large file, or after the start, when most of the program will not run
// again. Pages that are needed later come back from the cache.
//
// Invariant: only mappings that nobody can have written to are released (shared read-only ones of files, and the program's own
// code), so their pages equal the file. The caller makes sure that the mapping neither ends nor moves meanwhile.

import Glibc

package enum MappedPages {
    package enum Kind: String {
        /// A file that is read through memory mapping.
        case data = "r--s"
        /// A program or a library.
        case code = "r-xp"
    }

    /// Releases all pages of a file.
    package static func letGo(of path: String, _ kind: Kind) {
        var status = stat()
        guard unsafe stat(path, &status) == 0 else { return }
        // Nothing is released when the list cannot be read.
        for line in OwnProcess.text("/proc/self/maps").split(separator: "\n") {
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
