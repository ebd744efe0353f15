// Stores backups in a directory of this machine, which may be a mounted share. The directory itself is never created: when it is missing
// the share is not mounted, and the files would fill the host's own disk.

import BackupModel
import CLinux
import Glibc
import Linux
import Primitives

package final class DirectoryTarget: BackupTarget {
    private let root: String
    package let title: String
    /// The ending of files that are not complete yet.
    static let unfinished = ".part"

    package init(_ root: String, name: String = "") {
        self.root = root
        title = name.isEmpty ? root : "\(name) (\(root))"
    }

    // MARK: Reading

    package func list(_ prefix: String) throws(TargetError) -> [StoredObject] {
        try checkRoot()
        var found: [StoredObject] = []
        try visit("", prefix) { name, status in
            if !name.hasSuffix(Self.unfinished) { found.append(StoredObject(name: name, bytes: Int64(status.st_size))) }
        }
        return found.sorted { $0.name < $1.name }
    }

    package func removeUnfinished(_ prefix: String, now: Moment) throws(TargetError) {
        try checkRoot()
        var old: [String] = []
        try visit("", prefix) { name, status in
            if name.hasSuffix(Self.unfinished) && Int64(status.st_mtim.tv_sec) < now.seconds - 86_400 { old.append(name) }
        }
        for name in old { try remove(name) }
    }

    private func visit(_ directoryPath: String, _ prefix: String, _ body: (String, stat) -> Void) throws(TargetError) {
        let path = root + "/" + directoryPath
        guard let directory = unsafe opendir(path) else { throw failure(SystemError("list", path)) }
        defer { _ = unsafe closedir(directory) }
        while let entry = unsafe readdir(directory) {
            let name = unsafe withUnsafePointer(to: &entry.pointee.d_name) {
                unsafe $0.withMemoryRebound(to: CChar.self, capacity: 256) { unsafe String(cString: $0) }
            }
            if name.hasPrefix(".") { continue }
            let whole = directoryPath + name
            var status = stat()
            // A pruning process may have deleted the file in between.
            guard unsafe stat(root + "/" + whole, &status) == 0 else { continue }
            if status.st_mode & S_IFMT == S_IFDIR {
                if whole.hasPrefix(prefix) || prefix.hasPrefix(whole + "/") { try visit(whole + "/", prefix, body) }
            } else if whole.hasPrefix(prefix) {
                body(whole, status)
            }
        }
    }

    package func read(_ name: String, at offset: Int64, count: Int) throws(TargetError) -> [UInt8] {
        let path = root + "/" + name
        let descriptor = unsafe covey_open(path, O_RDONLY, 0)
        guard descriptor >= 0 else { throw failure(SystemError("open", path)) }
        defer { close(descriptor) }
        var reason: SystemError?
        let bytes = unsafe [UInt8](unsafeUninitializedCapacity: count) { buffer, filled in
            while filled < count, let base = buffer.baseAddress {
                let got = unsafe pread(descriptor, base + filled, count - filled, off_t(offset) + off_t(filled))
                if got > 0 {
                    filled += got
                } else if got == 0 {
                    break
                } else if errno != EINTR {
                    reason = SystemError("read", path)
                    break
                }
            }
        }
        if let reason { throw failure(reason) }
        return bytes
    }

    // MARK: Writing

    package func write(_ name: String) throws(TargetError) -> any TargetUpload {
        try checkRoot()
        let path = root + "/" + name
        try makeDirectories(of: name)
        do throws(SystemError) {
            return DirectoryUpload(self, try NewFile(path, temporaryPath: path + Self.unfinished))
        } catch { throw failure(error) }
    }

    package func remove(_ name: String) throws(TargetError) {
        guard unsafe unlink(root + "/" + name) == 0 || errno == ENOENT else { throw failure(SystemError("remove", root + "/" + name)) }
    }

    private func checkRoot() throws(TargetError) {
        guard unsafe access(root, F_OK) == 0 else {
            throw error(.setup, "the directory \(root) does not exist; mount the share, or create it: install -d -m 0700 \(root)")
        }
    }

    private func makeDirectories(of name: String) throws(TargetError) {
        var path = root
        for part in name.split(separator: "/").dropLast() {
            path += "/" + part
            guard unsafe mkdir(path, 0o700) == 0 || errno == EEXIST else { throw failure(SystemError("make", path)) }
        }
    }

    func failure(_ error: SystemError) -> TargetError {
        switch error.code {
        case ENOSPC, EDQUOT: self.error(.full, "\(error); free some space there, or keep fewer backups")
        case ENOENT: self.error(.missing, "\(error)")
        case EACCES, EPERM, EROFS: self.error(.refused, "\(error)")
        case EIO, ESTALE, ENOTCONN, EHOSTDOWN, ETIMEDOUT: self.error(.unreachable, "\(error)")
        default: self.error(.failed, "\(error)")
        }
    }
}

private final class DirectoryUpload: TargetUpload {
    private let target: DirectoryTarget
    private var file: NewFile?

    init(_ target: DirectoryTarget, _ file: consuming NewFile) {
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
