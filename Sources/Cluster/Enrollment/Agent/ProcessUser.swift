// The credentials of another process, for deciding which files it can read. Root must not open or link to a file on the word of a process
// that cannot read the file itself. Only permission bits count, so access that depends on an ACL or a capability is denied.

import Glibc
import Linux

struct ProcessUser {
    var user: UInt32
    var groups: Set<UInt32>

    /// Resolves `path` below `root`, following symbolic links. Nil unless the user can search every directory on the way and read the
    /// regular file at the end.
    func readableFile(_ path: String, root: String) throws(SystemError) -> String? {
        func parts(_ path: String) -> [String] { path.utf8.split(separator: 0x2f).map { String(decoding: $0, as: UTF8.self) } }
        var resolved: [String] = []
        var current: String { root + "/" + resolved.joined(separator: "/") }
        var pending = parts(path)
        var links = 0
        while !pending.isEmpty {
            guard permits(try FileSystem.status(current), 0o1) else { return nil }
            let name = pending.removeFirst()
            if name == ".." { _ = resolved.popLast() }
            if name == "." || name == ".." { continue }
            resolved.append(name)
            guard try FileSystem.status(current, followingLinks: false).mode & S_IFMT == S_IFLNK else { continue }
            let target = try FileSystem.linkTarget(current)
            links += 1
            guard links <= 40 else { return nil }
            resolved = target.utf8.first == 0x2f ? [] : resolved.dropLast()
            pending = parts(target) + pending
        }
        let status = try FileSystem.status(current)
        return status.isRegularFile && permits(status, 0o4) ? current : nil
    }

    private func permits(_ status: FileStatus, _ bit: UInt32) -> Bool {
        let shift: UInt32 = status.user == user ? 6 : groups.contains(status.group) ? 3 : 0
        return user == 0 || (status.mode >> shift) & bit != 0
    }
}

extension ProcessUser {
    /// Reads the effective IDs from the lines of /proc/PID/status.
    init?(status: [String]) {
        func numbers(_ field: String) -> [UInt32] {
            status.first { $0.hasPrefix(field) }?.split(whereSeparator: \.isWhitespace).compactMap { UInt32($0) } ?? []
        }
        guard let user = numbers("Uid:").dropFirst().first, let group = numbers("Gid:").dropFirst().first else { return nil }
        self.init(user: user, groups: Set(numbers("Groups:") + [group]))
    }
}
