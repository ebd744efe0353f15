// Root must not open files in a directory that another user controls: that user could make them links to root's own files, and LMDB
// follows links. So root works on such a directory as its owner, which also leaves new files with the right owner.

import EtcdToolSupport
import Glibc
import Linux

enum DirectoryOwner {
    /// If this process is root and one of the paths is another user's data directory, becomes that user for good and returns the user ID.
    static func become(ofAny paths: [String]) throws(ToolError) -> UInt32? {
        guard geteuid() == 0, let owner = paths.lazy.compactMap(foreignOwner).first else { return nil }
        guard setgroups(0, nil) == 0, setgid(owner.group) == 0, setuid(owner.user) == 0 else {
            throw ToolError(.error, "\(SystemError("switch to user", String(owner.user)))")
        }
        return owner.user
    }

    private static func foreignOwner(_ path: String) -> FileStatus? {
        // The command reports a path that cannot be read.
        guard bestEffort({ try FileSystem.status(path) })?.isDirectory == true else { return nil }
        let entries = [path, path + "/member"].compactMap { name in bestEffort { try FileSystem.status(name, followingLinks: false) } }
        // The service's user could replace whatever is checked below before it is opened.
        if let directory = entries.first, directory.user != 0, directory.user == SystemAccount.ids("covey")?.user { return directory }
        // A server that runs as root, as under kubeadm, may have its data in a volume of another user.
        if entries.count == 2, entries.allSatisfy(\.isDirectory), entries[1].user == 0, FileSystem.isAccessible(path + "/member/snap") {
            return nil
        }
        return entries.first { $0.user != 0 }
    }
}
