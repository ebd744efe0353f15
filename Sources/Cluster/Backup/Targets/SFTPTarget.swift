// Stores backups in a directory on another machine, through this machine's `ssh` with its configuration: keys, known hosts, jump
// hosts. The other machine needs only the sftp subsystem, so an account that may do nothing else is enough.
//
// After a broken connection it connects again and repeats the chunk of 8 MiB that was under way.

import BackupModel
import Glibc
import Linux
import Primitives

package final class SFTPTarget: PrunableTarget {
    package let title: String
    fileprivate let root: String
    private let host: String
    private let port: Int
    private let sshArguments: [String]
    private var session: SFTPSession?
    /// How long a chunk is retried before the transfer fails.
    package var timeoutSeconds: UInt64 = 120

    package init(_ settings: TargetSettings) throws(TargetError) {
        guard case .sftp(let user, let host, let port, let path) = settings.location else { unreachable("\(settings.url) is an SFTP URL") }
        title = "\(settings.name) (\(settings.url))"
        (root, self.host, self.port) = (path, host, port)
        var words = [
            "ssh", "-o", "BatchMode=yes", "-o", "ConnectTimeout=15", "-o", "ServerAliveInterval=10", "-o", "ServerAliveCountMax=3", "-o",
            "ForwardAgent=no", "-o", "ForwardX11=no", "-p", "\(port)",
        ]
        // Use the target's own SSH key if it has one. Otherwise this host's `ssh` configuration applies.
        if settings.credentials != nil || TargetCredentials.path(settings) != nil {
            words += ["-o", "IdentitiesOnly=yes", "-i", try TargetCredentials.read(settings, title).path]
        }
        if let user { words += ["-l", user] }
        self.sshArguments = words + ["-s", "--", host, "sftp"]
    }

    // MARK: Reading

    package func list(_ prefix: String) throws(TargetError) -> [StoredObject] {
        try files(prefix).filter { !$0.name.hasSuffix(DirectoryTarget.unfinished) }.map { StoredObject(name: $0.name, bytes: $0.bytes) }
    }

    private func files(_ prefix: String) throws(TargetError) -> [SFTPSession.Entry] {
        try withRetries("list \(root)") { session throws(SFTPFailure) in
            var found: [SFTPSession.Entry] = []
            var directories = [""]
            while let directory = directories.popLast() {
                for entry in try session.list(self.root + "/" + directory) where !entry.name.hasPrefix(".") {
                    var whole = entry
                    whole.name = directory + entry.name
                    if entry.isDirectory {
                        if whole.name.hasPrefix(prefix) || prefix.hasPrefix(whole.name + "/") { directories.append(whole.name + "/") }
                    } else if whole.name.hasPrefix(prefix) {
                        found.append(whole)
                    }
                }
            }
            return found.sorted { $0.name < $1.name }
        }
    }

    package func read(_ name: String, at offset: Int64, count: Int) throws(TargetError) -> [UInt8] {
        try withRetries("read \(name)") { session throws(SFTPFailure) in
            let handle = try session.open(self.root + "/" + name, .reading)
            let bytes = try session.read(handle, at: UInt64(offset), count: count)
            try session.close(handle)
            return bytes
        }
    }

    // MARK: Writing

    package func write(_ name: String) throws(TargetError) -> any TargetUpload {
        let path = root + "/" + name
        try withRetries("write \(name)") { session throws(SFTPFailure) in
            var directory = self.root
            for part in name.split(separator: "/").dropLast() {
                directory += "/" + part
                // The directory usually exists already. If it cannot be created, opening the file shows why.
                do throws(SFTPFailure) { try session.makeDirectory(directory) } catch { if error.isLost { throw error } }
            }
            try session.close(try session.open(path + DirectoryTarget.unfinished, .newFile))
        }
        return SFTPUpload(self, path)
    }

    package func remove(_ name: String) throws(TargetError) {
        try withRetries("remove \(name)") { session throws(SFTPFailure) in
            do throws(SFTPFailure) { try session.remove(self.root + "/" + name) } catch { if !error.isMissing { throw error } }
        }
    }

    package func removeUnfinished(_ prefix: String, now: BackupTimestamp) throws(TargetError) {
        for file in try files(prefix) where file.name.hasSuffix(DirectoryTarget.unfinished) && file.modifiedSeconds < now.seconds - 86_400 {
            try remove(file.name)
        }
    }

    fileprivate func put(_ path: String, at offset: UInt64, _ bytes: [UInt8]) throws(TargetError) {
        try withRetries("write \(path)") { session throws(SFTPFailure) in
            let handle = try session.open(path + DirectoryTarget.unfinished, .writing)
            try session.write(handle, at: offset, bytes)
            try session.close(handle)
        }
    }

    fileprivate func finish(_ path: String, bytes: UInt64) throws(TargetError) {
        try withRetries("finish \(path)") { session throws(SFTPFailure) in
            // When this is repeated after a lost connection, the file may already have its new name.
            do throws(SFTPFailure) { try session.rename(path + DirectoryTarget.unfinished, over: path) } catch {
                guard error.isMissing, try session.size(path) == bytes else { throw error }
            }
        }
    }

    // MARK: The connection

    private func withRetries<Result>(
        _ what: String, _ body: (SFTPSession) throws(SFTPFailure) -> Result
    ) throws(TargetError) -> Result {
        let end = Clock.monotonic() + timeoutSeconds * 1_000_000_000
        var pause: UInt64 = 500_000_000
        while true {
            do throws(SFTPFailure) {
                let session: SFTPSession
                if let open = self.session { session = open } else { session = try SFTPSession(sshArguments) }
                self.session = session
                return try body(session)
            } catch {
                if !error.isLost { throw self.error(kind(error), "\(what): \(error)") }
                session = nil
                guard error.isTransient, Clock.monotonic() + pause < end else { throw self.error(kind(error), "\(what): \(text(error))") }
                usleep(UInt32(pause / 1000))
                pause = min(pause * 2, 10_000_000_000)
            }
        }
    }

    /// Adds advice for host key errors. A new machine knows no host keys, and ssh runs in batch mode, so it cannot prompt.
    private func text(_ failure: SFTPFailure) -> String {
        guard case .hostKey(let isKnown, let sshOutput) = failure else { return "\(failure)" }
        if isKnown {
            return
                "the host key of \(host) has changed: the host was reinstalled, or is being impersonated. Check with its "
                + "administrator before you remove the old key. ssh reported: \(sshOutput)"
        }
        return """
            the host key of \(host) is unknown. Add it, as root:
                ssh-keyscan -p \(port) \(host) | tee -a /etc/ssh/ssh_known_hosts | ssh-keygen -lf -
                chmod a+r /etc/ssh/ssh_known_hosts
            Then compare the fingerprint with the output of this command on \(host): ssh-keygen -lf /etc/ssh/ssh_host_ed25519_key.pub
            """
    }

    private func kind(_ failure: SFTPFailure) -> TargetError.Kind {
        switch failure {
        case .notStarted, .hostKey: .setup
        case .lost, .malformed: .unreachable
        case .refusedByHost: .refused
        case .status(let code, _):
            switch code {
            case 2: .missing
            case 3: .refused
            // The protocol has no code for a full disk; servers return "Failure".
            default: .failed
            }
        }
    }
}

private final class SFTPUpload: TargetUpload {
    private let target: SFTPTarget
    private let path: String
    private var pending: [UInt8] = []
    private var offset: UInt64 = 0

    init(_ target: SFTPTarget, _ path: String) {
        self.target = target
        self.path = path
    }

    func append(_ bytes: RawSpan) throws(TargetError) {
        var at = 0
        while at < bytes.byteCount {
            let count = min(SFTPTarget.chunkBytes - pending.count, bytes.byteCount - at)
            pending.append(bytes.extracting(at..<at + count))
            at += count
            if pending.count == SFTPTarget.chunkBytes { try flush() }
        }
    }

    private func flush() throws(TargetError) {
        try target.put(path, at: offset, pending)
        offset += UInt64(pending.count)
        pending.removeAll(keepingCapacity: true)
    }

    func finish() throws(TargetError) {
        if !pending.isEmpty { try flush() }
        try target.finish(path, bytes: offset)
    }

    func abandon() {
        // If this fails, `removeUnfinished` deletes the file a day later.
        try? target.removeFile(path + DirectoryTarget.unfinished)
    }
}

extension SFTPTarget {
    fileprivate func removeFile(_ path: String) throws(TargetError) { try remove(String(path.dropFirst(root.count + 1))) }
}
