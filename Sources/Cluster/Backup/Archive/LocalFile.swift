// Small files through which the backup process and its agent communicate. They are not synced. After a crash they are written
// again, and a sync every few seconds would slow the member down.

import CLinux
import Glibc

enum LocalFile {
    static func exists(_ path: String) -> Bool { unsafe access(path, F_OK) == 0 }

    /// Returns whether the file existed.
    @discardableResult
    static func remove(_ path: String) -> Bool { unsafe unlink(path) == 0 }

    /// Replaces the file as a whole or not at all. Readers check how old it is, so errors are not reported.
    static func write(_ text: String, to path: String) {
        let descriptor = unsafe covey_open(path + ".new", O_WRONLY | O_CREAT | O_TRUNC | O_CLOEXEC, 0o644)
        guard descriptor >= 0 else { return }
        defer { close(descriptor) }
        let bytes = Array(text.utf8)
        guard unsafe Glibc.write(descriptor, bytes, bytes.count) == bytes.count else { return }
        _ = unsafe rename(path + ".new", path)
    }
}
