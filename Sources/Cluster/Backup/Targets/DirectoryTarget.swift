// Stores backups in a directory of this machine, which may be a mounted share. The directory itself is never created: when it is missing
// the share is not mounted, and the files would fill the host's own disk.

import BackupModel
import Crypto
import Glibc
import Linux
import Primitives

package final class DirectoryTarget: PrunableTarget {
    private let root: String
    package let title: String
    /// The ending of files that are not complete yet.
    static let unfinished = ".part"
    private static let responseNanoseconds: UInt64 = 10_000_000_000
    /// By directory, in monotonic time.
    private static let unansweredSince = Mutex<[String: UInt64]>([:])

    package init(_ root: String, name: String = "") {
        self.root = root
        title = name.isEmpty ? root : "\(name) (\(root))"
    }

    // MARK: Reading

    package func list(_ prefix: String) throws(TargetError) -> [StoredObject] {
        try checkRoot()
        var found: [StoredObject] = []
        try visit("", prefix) { name, status in
            if !name.hasSuffix(Self.unfinished) { found.append(StoredObject(name: name, bytes: Int64(status.size))) }
        }
        return found.sorted { $0.name < $1.name }
    }

    package func removeUnfinished(_ prefix: String, now: BackupTimestamp) throws(TargetError) {
        try checkRoot()
        var old: [String] = []
        try visit("", prefix) { name, status in
            if name.hasSuffix(Self.unfinished) && status.modified < now.seconds - 86_400 { old.append(name) }
        }
        for name in old { try remove(name) }
    }

    private func visit(_ directoryPath: String, _ prefix: String, _ body: (String, FileStatus) -> Void) throws(TargetError) {
        let path = root + "/" + directoryPath
        let names = try onDisk { () throws(SystemError) in try FileSystem.names(in: path) }
        for name in names where !name.hasPrefix(".") {
            let whole = directoryPath + name
            // The directory may be shared, so an unrelated entry that cannot be examined must not fail the listing.
            guard whole.hasPrefix(prefix) || prefix.hasPrefix(whole + "/") else { continue }
            // A pruning process may have deleted the file in between.
            guard let status = try status(root + "/" + whole) else { continue }
            if status.isDirectory {
                try visit(whole + "/", prefix, body)
            } else if status.isRegularFile, whole.hasPrefix(prefix) {
                body(whole, status)
            }
        }
    }

    package func read(_ name: String, at offset: Int64, count: Int) throws(TargetError) -> [UInt8] {
        try onDisk { () throws(SystemError) in
            try DiskFile(opening: root + "/" + name, O_RDONLY | O_NONBLOCK).readAvailable(Int(offset)..<Int(offset) + count)
        }
    }

    // MARK: Writing

    package func write(_ name: String) throws(TargetError) -> any TargetUpload {
        try checkRoot()
        let path = root + "/" + name
        try makeDirectories(of: name)
        // An attacker with write access could put a symbolic link at a predictable temporary name.
        let temporary = "\(path).\(Hexadecimal.encode(SecureRandom.bytes(8)))\(Self.unfinished)"
        do throws(SystemError) {
            return DirectoryUpload(self, try AtomicFileWriter(path, temporaryPath: temporary))
        } catch { throw failure(error) }
    }

    package func remove(_ name: String) throws(TargetError) {
        try onDisk { () throws(SystemError) in try FileSystem.remove(root + "/" + name) }
    }

    /// Calls on a share whose server is gone never return. statvfs is the one that no cache responds to.
    package func checkResponds() throws(TargetError) {
        let hanging = error(.unreachable, "its file system does not respond; check the share's server")
        let now = Clock.monotonic()
        let since = Self.unansweredSince.withLock { roots in
            let since = roots[root] ?? now
            roots[root] = since
            return since
        }
        // Further threads would only pile up.
        guard now < since + Self.responseNanoseconds else { throw hanging }
        let responses = BlockingQueue<Bool>()
        BackgroundThread(name: "share") { [root] in
            // The calls that follow report an error.
            _ = bestEffort { try FileSystem.volume(of: root) }
            Self.unansweredSince.withLock { $0[root] = nil }
            responses.push(true)
        }.detach()
        guard responses.takeAll(atMost: Self.responseNanoseconds) == [true] else { throw hanging }
    }

    private func checkRoot() throws(TargetError) {
        try checkResponds()
        guard try onDisk({ () throws(SystemError) in try FileSystem.exists(root) }) else {
            throw error(
                .setup, "the directory \(root) does not exist; mount the share, or create it: install -d -o \(user) -m 0700 \(root)")
        }
    }

    /// On a host, this is the backup worker's user, and not that of the person who follows the advice.
    private var user: String { unsafe getpwuid(getuid()).map { unsafe String(cString: $0.pointee.pw_name) } ?? String(getuid()) }

    private func makeDirectories(of name: String) throws(TargetError) {
        var path = root
        for part in name.split(separator: "/").dropLast() {
            path += "/" + part
            try onDisk { () throws(SystemError) in _ = try FileSystem.makeDirectory(path) }
            guard try status(path)?.isDirectory == true else { throw error(.refused, "\(path) is a link or a file; remove it") }
        }
    }

    /// Links are not followed, because anyone who can write to the target could point them elsewhere.
    private func status(_ path: String) throws(TargetError) -> FileStatus? {
        try onDisk { () throws(SystemError) in try FileSystem.statusIfExists(path, followingLinks: false) }
    }

    private func onDisk<Value>(_ body: () throws(SystemError) -> Value) throws(TargetError) -> Value {
        do throws(SystemError) { return try body() } catch { throw failure(error) }
    }

    /// Each host allocates the user's ID by itself, and a share knows only the number.
    private func otherOwner(_ error: SystemError) -> String {
        var path = error.subject
        while path.hasPrefix(root), path != "/" {
            // What cannot be examined is below the directory that is closed.
            if let owner = bestEffort({ try FileSystem.statusIfExists(path, followingLinks: false)?.user }) ?? nil {
                guard owner != getuid(), owner != 0 else { break }
                return ". \(path) belongs to UID \(owner), but \(user) has UID \(getuid()) here. On a share, do not change the owner: "
                    + "give the user the same UID on every host"
            }
            path = FileSystem.parent(of: path)
        }
        return ""
    }

    func failure(_ error: SystemError) -> TargetError {
        switch error.code {
        case ENOSPC, EDQUOT: self.error(.full, "\(error); free some space there, or keep fewer backups")
        case ENOENT: self.error(.missing, "\(error)")
        case EACCES: self.error(.refused, "\(error); user \(user) must be able to enter \(root), and to write to it" + otherOwner(error))
        case EPERM, EROFS: self.error(.refused, "\(error)")
        case EIO, ESTALE, ENOTCONN, EHOSTDOWN, ETIMEDOUT: self.error(.unreachable, "\(error)")
        default: self.error(.failed, "\(error)")
        }
    }
}

private final class DirectoryUpload: TargetUpload {
    private let target: DirectoryTarget
    private var file: AtomicFileWriter?

    init(_ target: DirectoryTarget, _ file: consuming AtomicFileWriter) {
        self.target = target
        self.file = consume file
    }

    func append(_ bytes: RawSpan) throws(TargetError) {
        do throws(SystemError) { try file?.append([UInt8](bytes)) } catch { throw target.failure(error) }
    }

    func finish() throws(TargetError) {
        do throws(SystemError) { try file?.finish() } catch { throw target.failure(error) }
        file = nil
    }

    /// Releasing an unfinished file deletes it.
    func abandon() { file = nil }
}
