// Operations on whole trees. They descend by descriptor and never use a link or `..`, so concurrent renames cannot redirect them.

import Glibc

extension FileSystem {
    /// Bounds the stack and the descriptors that another user's tree can consume.
    private static let treeDepthMax = 128

    /// Removes a file, or a directory recursively. Symbolic links are removed, not followed. Succeeds if the path does not exist.
    package static func removeTree(_ path: String) throws(SystemError) {
        guard try entryExists(path) else { return }
        _ = try ifExists { () throws(SystemError) in try removeTree(ResolvedPath("remove", path), depth: 0) }
    }

    private static func removeTree(_ entry: ResolvedPath, depth: Int) throws(SystemError) {
        let file = try entry.pin(allowingLink: true)
        try forEachChild(of: entry, file, depth: depth) { child throws(SystemError) in try removeTree(child, depth: depth + 1) }
        try entry.perform { unsafe unlinkat($0, $1, file.status.type == S_IFDIR ? AT_REMOVEDIR : 0) }
    }

    /// Changes the owner of a tree, and returns whether anything changed. Skips symbolic links and root's `lost+found` directories,
    /// and refuses hard links to files of others. It always resolves `path` as described at `distrustOtherUsers()`.
    @discardableResult
    package static func setOwnerRecursively(_ path: String, user: UInt32, group: UInt32) throws(SystemError) -> Bool {
        var changed = false
        func visit(_ entry: ResolvedPath, depth: Int) throws(SystemError) {
            let file = try entry.pin(allowingLink: depth > 0)
            let status = file.status
            if status.type == S_IFLNK || depth > 0 && entry.name == "lost+found" && status.type == S_IFDIR && status.st_uid == 0 { return }
            // Children first, so that the new owner cannot change a directory that is still being walked.
            try forEachChild(of: entry, file, depth: depth) { child throws(SystemError) in try visit(child, depth: depth + 1) }
            if status.st_uid == user, status.st_gid == group { return }
            try entry.setOwner(of: file, user: user, group: group)
            changed = true
        }
        try visit(ResolvedPath("chown", path, following: true, distrusting: true), depth: 0)
        return changed
    }

    /// Does nothing unless `file` is a directory. Ignores children that disappear meanwhile.
    private static func forEachChild(
        of entry: ResolvedPath, _ file: PinnedFile, depth: Int, _ body: (ResolvedPath) throws(SystemError) -> Void
    ) throws(SystemError) {
        guard file.status.type == S_IFDIR else { return }
        guard depth < treeDepthMax else { throw entry.refusal("directories are nested more than \(treeDepthMax) deep") }
        let listing = try ResolvedPath(".", in: file, of: entry).open(O_RDONLY | O_DIRECTORY, mode: 0)
        for name in try names(closing: listing, entry.path) {
            // A name that is not UTF-8 cannot be reopened from its decoded form, and must not pass for one that disappeared.
            let done: Void? = try ifExists { () throws(SystemError) in try body(ResolvedPath(name, in: file, of: entry)) }
            if done == nil, name.unicodeScalars.contains("\u{FFFD}") { throw entry.refusal("the name of the entry \(name) is not UTF-8") }
        }
    }
}
