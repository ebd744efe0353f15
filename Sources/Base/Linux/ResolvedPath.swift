// Resolves a path to a directory descriptor and a name, without following links that another user controls.
//
// Root and the effective user are trusted. The walk starts at `/`, opens one component at a time with `O_PATH | O_NOFOLLOW` and inspects
// the descriptor, so nothing can change between a check and its use. It becomes "exposed" at the first directory that another user owns
// or can write, and stays so, because that user can rename anything below it into place, including root's own links and directories.
// An exposed walk follows no link and no `..`. It only descends, so it ends inside that user's tree, and all they can have moved there is
// what they could already rename: moving a directory to a new parent needs write permission on the directory and on both parents.
//
// A trusted sticky directory such as /tmp does not expose its trusted entries, because others cannot replace them. (They can move a link
// of root's there from a directory of their own, which is one more reason to keep root's links out of such directories.)
//
// The kernel follows the links in /proc, where nobody can create or rename entries. Another user's process chooses where its `root`, `cwd`
// and `fd/N` lead, so those are followed only for reading. Below `/proc/PID/root`, absolute links resolve in that root.

import CLinux
import Glibc

/// Glibc hides these behind _GNU_SOURCE. They have the same values on x86-64 and arm64.
let openPathOnly: Int32 = 0o10000000  // O_PATH
private let emptyPath: Int32 = 0x1000  // AT_EMPTY_PATH

extension stat {
    var type: mode_t { st_mode & S_IFMT }
    fileprivate var hasTrustedOwner: Bool { st_uid == 0 || st_uid == geteuid() }
}

/// A descriptor, and the status of its file when it was opened.
final class PinnedFile {
    let descriptor: Int32
    let status: stat

    init(_ name: String, in directory: Int32, flags: Int32 = O_NOFOLLOW, _ call: String, _ path: String) throws(SystemError) {
        let descriptor = unsafe openat(directory, name, flags | openPathOnly | O_CLOEXEC)
        guard descriptor >= 0 else { throw SystemError(call, path) }
        var status = stat()
        guard unsafe fstat(descriptor, &status) == 0 else {
            let error = SystemError(call, path)
            close(descriptor)
            throw error
        }
        self.descriptor = descriptor
        self.status = status
    }

    deinit { close(descriptor) }

    /// For system calls that do not accept an `O_PATH` descriptor.
    func withProcPath<Value>(_ body: (String) throws(SystemError) -> Value) throws(SystemError) -> Value {
        defer { withExtendedLifetime(self) {} }
        return try body("/proc/self/fd/\(descriptor)")
    }

    fileprivate var isInProc: Bool { unsafe covey_file_system("/proc/self/fd/\(descriptor)") == 0x9fa0 }  // PROC_SUPER_MAGIC
}

struct ResolvedPath {
    /// Nil if the kernel resolves the whole of `name`.
    private var parent: PinnedFile?
    private(set) var name: String
    /// True if another user may have put the entry there.
    private(set) var isExposed = false
    private var kernelFollows = false
    private let call: String
    let path: String

    private var directory: Int32 { parent?.descriptor ?? AT_FDCWD }

    /// An entry of a tree that another user controls.
    init(_ name: String, in parent: PinnedFile, of tree: ResolvedPath) {
        (self.parent, self.name, isExposed) = (parent, name, true)
        (call, path) = (tree.call, tree.path + "/" + name)
    }

    /// `following` applies to the last component, which need not exist.
    init(
        _ call: String, _ path: String, following: Bool = false, readOnly: Bool = false, distrusting: Bool = FileSystem.distrustsOtherUsers
    ) throws(SystemError) {
        (self.call, self.path, name) = (call, path, path)
        if distrusting { try walk(following: following, readOnly: readOnly) } else { kernelFollows = following }
    }

    private mutating func walk(following: Bool, readOnly: Bool) throws(SystemError) {
        guard !path.isEmpty else { throw SystemError(call, path, code: ENOENT) }
        var pending = Self.reversedComponents(path)
        if path.utf8.first != UInt8(ascii: "/") {
            var buffer = [CChar](repeating: 0, count: 4096)
            guard unsafe getcwd(&buffer, buffer.count) != nil else { throw SystemError(call, path) }
            pending += Self.reversedComponents(String(decoding: buffer.prefix { $0 != 0 }.map { UInt8(bitPattern: $0) }, as: UTF8.self))
        }
        var root = try PinnedFile("/", in: AT_FDCWD, call, path)
        var (current, location, linkCount) = (root, "", 0)
        var exposure: String?
        var crossedForeignProcess = false
        while true {
            let status = current.status
            let isWritable = status.st_mode & 0o022 != 0
            if exposure == nil, !status.hasTrustedOwner || isWritable && status.st_mode & S_ISVTX == 0, !current.isInProc {
                exposure = "\(location)/ (uid \(status.st_uid), mode \(String(status.st_mode & 0o7777, radix: 8)))"
            }
            (parent, name) = (current, pending.popLast() ?? ".")
            isExposed = exposure != nil || isWritable || crossedForeignProcess
            if name == "..", let exposure { throw refusal("refusing to follow .. below \(exposure), which another user can change") }
            let isLast = pending.isEmpty && name != ".."
            if isLast, !following { return }
            var next: PinnedFile
            do throws(SystemError) { next = try PinnedFile(name, in: current.descriptor, call, path) } catch {
                if isLast, error.code == ENOENT { return }
                throw error
            }
            if next.status.type == S_IFLNK {
                let link = "refusing to follow the symbolic link \(location)/\(name), owned by uid \(next.status.st_uid)"
                if let exposure { throw refusal("\(link): another user can change \(exposure)") }
                linkCount += 1
                guard linkCount <= 40 else { throw SystemError(call, path, code: ELOOP) }
                guard current.isInProc else {
                    guard next.status.hasTrustedOwner else { throw refusal(link) }
                    guard !isWritable || next.status.st_nlink == 1 else { throw refusal("\(link): it has several hard links") }
                    let target = try Self.target(of: next, call, path)
                    if target.utf8.first == UInt8(ascii: "/") { (current, location) = (root, "") }
                    pending += Self.reversedComponents(target)
                    continue
                }
                // The link of a process that changed its user belongs to root, but its directory shows who runs it.
                if !next.status.hasTrustedOwner || !status.hasTrustedOwner {
                    guard readOnly else { throw refusal("\(link): another user's process controls it") }
                    (crossedForeignProcess, isExposed) = (true, true)
                }
                kernelFollows = isLast
                if isLast { return }
                next = try PinnedFile(name, in: current.descriptor, flags: 0, call, path)
                if name == "root" { root = next }
            }
            if isLast { return }
            guard next.status.type == S_IFDIR else { throw SystemError(call, path, code: ENOTDIR) }
            (current, location) = (next, location + "/" + name)
        }
    }

    /// Splits bytes, not characters: a slash followed by a combining mark is still a separator for the kernel.
    private static func reversedComponents(_ path: String) -> [String] {
        path.utf8.split(separator: UInt8(ascii: "/")).map { String(decoding: $0, as: UTF8.self) }.filter { $0 != "." }.reversed()
    }

    private static func target(of link: PinnedFile, _ call: String, _ path: String) throws(SystemError) -> String {
        var buffer = [CChar](repeating: 0, count: 4096)
        let count = unsafe readlinkat(link.descriptor, "", &buffer, buffer.count)
        guard count >= 0 else { throw SystemError(call, path) }
        return String(decoding: buffer[..<count].map { UInt8(bitPattern: $0) }, as: UTF8.self)
    }

    func refusal(_ detail: String) -> SystemError { SystemError(call, path, code: EPERM, detail: detail) }

    // MARK: Acting on the entry

    /// Runs a `...at` system call that does not follow links, and throws if it returns a negative value.
    @discardableResult
    func perform<Result: SignedInteger>(_ body: (_ directory: Int32, _ name: String) -> Result) throws(SystemError) -> Result {
        defer { withExtendedLifetime(parent) {} }
        let result = body(directory, name)
        guard result >= 0 else { throw SystemError(call, path) }
        return result
    }

    /// Like `perform`, for a system call with two paths.
    func perform(to other: ResolvedPath, _ body: (Int32, String, Int32, String) -> Int32) throws(SystemError) {
        defer { withExtendedLifetime(other) {} }
        try perform { body($0, $1, other.directory, other.name) }
    }

    func pin(allowingLink: Bool = false) throws(SystemError) -> PinnedFile {
        defer { withExtendedLifetime(parent) {} }
        let file = try PinnedFile(name, in: directory, flags: kernelFollows ? 0 : O_NOFOLLOW, call, path)
        guard allowingLink || file.status.type != S_IFLNK else {
            throw refusal("it was replaced by a symbolic link owned by uid \(file.status.st_uid)")
        }
        return file
    }

    /// Refuses a file that may also have a name outside the other user's tree. The link count is read through the name, because they
    /// could have removed their link since the file was opened. Only `fs.protected_hardlinks=1`, the default of systemd, also rules out
    /// a removal during that one system call.
    func requireSingleLink(_ opened: stat) throws(SystemError) {
        guard isExposed, opened.type != S_IFDIR else { return }
        var named = stat()
        try perform { unsafe fstatat($0, $1, &named, AT_SYMLINK_NOFOLLOW) }
        guard named.st_dev == opened.st_dev, named.st_ino == opened.st_ino else { throw refusal("it was replaced while being opened") }
        guard named.st_nlink == 1, opened.st_nlink == 1 else {
            throw refusal("refusing to change a file of uid \(named.st_uid) with several hard links where another user can create them")
        }
    }

    func setOwner(of file: PinnedFile, user: UInt32, group: UInt32) throws(SystemError) {
        defer { withExtendedLifetime(file) {} }
        // A file of the directory's own owner is that user's to give away, whatever other names it has.
        var parent = stat()
        if isExposed { try perform { directory, _ in unsafe fstat(directory, &parent) } }
        if file.status.st_uid == 0 || file.status.st_uid != parent.st_uid { try requireSingleLink(file.status) }
        guard unsafe fchownat(file.descriptor, "", user, group, emptyPath) == 0 else { throw SystemError(call, path) }
    }

    func open(_ flags: Int32, mode: mode_t) throws(SystemError) -> Int32 {
        // O_NONBLOCK keeps a FIFO from blocking, and has no effect on the files that pass the check. Truncation waits for the check.
        let safeFlags = (isExposed ? flags & ~O_TRUNC | O_NONBLOCK | O_NOCTTY : flags) | O_CLOEXEC | (kernelFollows ? 0 : O_NOFOLLOW)
        let descriptor = try perform { unsafe openat($0, $1, safeFlags, mode) }
        guard isExposed else { return descriptor }
        do throws(SystemError) {
            var status = stat()
            guard unsafe fstat(descriptor, &status) == 0 else { throw SystemError(call, path) }
            guard status.type == S_IFREG || status.type == S_IFDIR else {
                throw refusal("refusing a FIFO or device of uid \(status.st_uid) in a directory that another user can change")
            }
            if flags & (O_WRONLY | O_RDWR | O_TRUNC) != 0 { try requireSingleLink(status) }
            guard flags & O_TRUNC == 0 || ftruncate(descriptor, 0) == 0 else { throw SystemError(call, path) }
            return descriptor
        } catch {
            close(descriptor)
            throw error
        }
    }
}
