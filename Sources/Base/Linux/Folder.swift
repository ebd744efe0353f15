// Lists folders, and renames files durably.

import CLinux
import Glibc

package enum Folder {
    /// Makes a rename in the folder of `path` durable.
    package static func sync(of path: String) {
        guard let slash = path.lastIndex(of: "/") else { return }
        let descriptor = unsafe covey_open(String(path[..<slash]), O_RDONLY, 0)
        guard descriptor >= 0 else { return }
        fsync(descriptor)
        close(descriptor)
    }

    /// Sorted file names; empty when the folder does not exist.
    package static func names(in folder: String) -> [String] {
        guard let entries = unsafe opendir(folder) else { return [] }
        defer { unsafe closedir(entries) }
        var names: [String] = []
        while let entry = unsafe readdir(entries) {
            let name = unsafe withUnsafeBytes(of: &entry.pointee.d_name) {
                unsafe String(decoding: $0.prefix { $0 != 0 }, as: UTF8.self)
            }
            if name != "." && name != ".." { names.append(name) }
        }
        return names.sorted()
    }
}
