// The programs on a host. Each has its own folder, which never changes once it is there:
//
//     /var/lib/covey/versions/0.5.0-9b1f0c2a77de/   covey (or etcd), manifest, manifest.sig, origin
//     /var/lib/covey/versions/.incoming-SHA256/     what is on its way; becomes a slot by one rename, or is thrown away
//
// A slot is either complete or absent. Its content is on the disk before it is renamed, and the rename is on the disk before the
// slot is used.

import CLI
import CLinux
import Crypto
import Glibc
import Inventory
import JSON
import Linux
import Operations
import Planner
import Primitives

package struct InstalledRelease: Sendable, Equatable {
    package var name: String
    package var manifest: ArtifactManifest
    /// The name of the key that signed the program; empty when nobody signed it.
    package var signer: String
    /// `package` or `upload`.
    package var origin: String
    /// Seconds since 1970.
    var installed: Int64
    /// Why the slot cannot be used; empty when it can.
    package var problem = ""
}

package struct ReleaseStore: Sendable {
    let directory: String

    /// Slots kept beside those in use.
    static let keptMax = 3
    /// How long an unfinished upload is kept, in seconds.
    static let incomingAgeMax: Int64 = 86_400

    let sandbox: BinarySandbox

    init(_ directory: String, _ trial: BinarySandbox = .child) {
        self.directory = directory
        self.sandbox = trial
    }

    package func path(_ slot: InstalledRelease) -> String { "\(directory)/\(slot.name)/\(slot.manifest.engine)" }

    private func incoming(_ sha256: String) -> String { "\(directory)/.incoming-\(sha256)" }

    // MARK: Looking

    /// The newest first.
    package func all() -> [InstalledRelease] {
        FileSystem.namesIfReadable(in: directory).filter { !$0.hasPrefix(".") }.compactMap { slot($0) }.sorted {
            ($1.installed, $1.name) < ($0.installed, $0.name)
        }
    }

    /// Nil when there is no such slot. Only sizes are compared here; `check` compares the contents.
    package func slot(_ name: String) -> InstalledRelease? {
        guard !name.isEmpty, !name.hasPrefix("."), !name.contains("/"),
            let bytes = try? FileSystem.read("\(directory)/\(name)/manifest"), let manifest = ArtifactManifest(bytes)
        else { return nil }
        // This file was written before the slot got its name.
        let json = (try? FileSystem.read("\(directory)/\(name)/origin")).flatMap { try? JSONValue(parsing: $0) }
        var slot = InstalledRelease(
            name: name, manifest: manifest, signer: json?["signer"]?.string ?? "", origin: json?["origin"]?.string ?? "",
            installed: json?["installed"]?.int64 ?? 0)
        var status = stat()
        if unsafe stat(path(slot), &status) != 0 {
            slot.problem = "its binary is missing"
        } else if UInt64(status.st_size) != manifest.size {
            slot.problem = "its binary has \(status.st_size) bytes instead of \(manifest.size)"
        }
        return slot
    }

    package func slot(sha256: String) -> InstalledRelease? { all().first { $0.manifest.sha256 == sha256 } }

    /// Reads the whole program, because before a start nothing is taken on trust.
    package func check(_ slot: InstalledRelease) throws(ReleaseError) {
        guard slot.problem.isEmpty else { throw ReleaseError("release \(slot.name): \(slot.problem)") }
        let facts: FileDigest.Summary
        do throws(PKIError) { facts = try FileDigest.of(path(slot)) } catch { throw ReleaseError("release \(slot.name): \(error)") }
        guard facts.sha256 == slot.manifest.sha256 else {
            throw ReleaseError(
                "release \(slot.name) was modified: its binary has SHA-256 \(facts.sha256.prefix(12)), but its manifest "
                    + "specifies \(slot.manifest.sha256.prefix(12)). It will not be used; investigate who changed it")
        }
    }

    // MARK: From elsewhere

    /// How much of it is here.
    package func begin(_ manifest: ArtifactManifest, _ signature: [UInt8]) throws(ReleaseError) -> UInt64 {
        let place = incoming(manifest.sha256)
        try write { () throws(SystemError) in
            try FileSystem.makeDirectories(directory, mode: 0o755)
            try FileSystem.makeDirectories(place, mode: 0o755)
            try FileSystem.write(Array(manifest.text.utf8), to: place + "/manifest", mode: 0o444)
            unsafe unlink(place + "/manifest.sig")
            if !signature.isEmpty {
                try FileSystem.write(Array(SignatureFile.text(signature).utf8), to: place + "/manifest.sig", mode: 0o444)
            }
        }
        // An agent may have ended after the slot got its name.
        if !FileSystem.exists(place + "/program") { unsafe rename("\(place)/\(manifest.engine)", place + "/program") }
        var volume = statvfs()
        let received = size(place + "/program")
        if unsafe statvfs(place, &volume) == 0 {
            let free = UInt64(volume.f_bavail) * UInt64(volume.f_frsize)
            let needed = manifest.size - min(manifest.size, received) + Self.spareBytes
            guard free >= needed else { throw ReleaseError("\(directory) has \(free >> 20) MiB free, \(needed >> 20) MiB are needed") }
        }
        return received
    }

    /// Programs may not fill the disk completely.
    private static let spareBytes: UInt64 = 64 << 20

    /// Returns how much is here afterwards. Pieces that do not continue it are dropped, and the sender continues from there.
    package func append(_ sha256: String, at offset: UInt64, _ bytes: [UInt8]) throws(ReleaseError) -> UInt64 {
        let place = incoming(sha256)
        guard sha256.utf8.count == 64, Hexadecimal.decode(sha256) != nil,
            let manifest = (try? FileSystem.read(place + "/manifest")).flatMap({ ArtifactManifest($0) })
        else { throw ReleaseError("no upload of a binary with SHA-256 \(sha256.prefix(12)) was started") }
        let path = place + "/program"
        let there = size(path)
        guard offset == there else { return there }
        guard there + UInt64(bytes.count) <= manifest.size else {
            throw ReleaseError("the upload exceeds the \(manifest.size) bytes specified in the manifest")
        }
        let descriptor = unsafe covey_open(path, O_WRONLY | O_CREAT | O_APPEND, 0o600)
        guard descriptor >= 0 else { throw ReleaseError("\(SystemError("open", path))") }
        defer { close(descriptor) }
        var done = 0
        while done < bytes.count {
            let written = unsafe bytes.withUnsafeBytes { unsafe Glibc.write(descriptor, $0.baseAddress! + done, $0.count - done) }
            if written < 0 && errno == EINTR { continue }
            guard written > 0 else { throw ReleaseError("\(SystemError("write", path))") }
            done += written
        }
        return there + UInt64(bytes.count)
    }

    /// Turns the received data into a slot if it matches its manifest. `reach`: the place where a drill may end the process.
    func install(_ sha256: String, signer: String, now: Int64, reach: (String) -> Void) throws(ReleaseError) -> InstalledRelease {
        if let there = slot(sha256: sha256) { return there }
        let directory = incoming(sha256)
        guard let manifest = (try? FileSystem.read(directory + "/manifest")).flatMap({ ArtifactManifest($0) }),
            manifest.sha256 == sha256
        else { throw ReleaseError("no binary with SHA-256 \(sha256.prefix(12)) was uploaded") }
        let path = directory + "/program"
        let facts: FileDigest.Summary
        do throws(PKIError) { facts = try FileDigest.of(path) } catch { throw ReleaseError("\(error)") }
        guard facts.size == manifest.size, facts.sha256 == sha256 else {
            // The upload starts again, because no byte of it can be trusted.
            if facts.size >= manifest.size { unsafe unlink(path) }
            throw ReleaseError(
                "the uploaded binary has \(facts.size) bytes and SHA-256 \(facts.sha256.prefix(12)); the manifest specifies "
                    + "\(manifest.size) bytes and \(sha256.prefix(12))")
        }
        reach("slot/checked")
        guard unsafe chmod(path, 0o755) == 0 else { throw ReleaseError("\(SystemError("chmod", path))") }
        let info = BinaryInfo.of(path, sandbox)
        guard info?.version == manifest.version, info?.engine == manifest.engine else {
            throw ReleaseError(
                "the binary does not run on this host, or does not match its manifest (\(manifest.engine) "
                    + "\(manifest.version)): it reports "
                    + (info.map { "\($0.engine) \($0.version)" } ?? "nothing"))
        }
        guard unsafe rename(path, "\(directory)/\(manifest.engine)") == 0 else {
            throw ReleaseError("\(SystemError("rename", path))")
        }
        return try place(directory, manifest, signer: signer, origin: "upload", now: now, reach: reach)
    }

    /// Installs the host's own package. Programs installed by root need no other proof. The file is linked where the file system
    /// allows it (packages replace files instead of writing into them), and copied elsewhere.
    func install(package path: String, now: Int64, reach: (String) -> Void) throws(ReleaseError) -> InstalledRelease {
        let facts: FileDigest.Summary
        do throws(PKIError) { facts = try FileDigest.of(path) } catch { throw ReleaseError("\(error)") }
        if let there = slot(sha256: facts.sha256) { return there }
        guard let info = BinaryInfo.of(path, sandbox) else { throw ReleaseError("\(path) does not report its version (--version)") }
        let manifest = ArtifactManifest(
            engine: info.engine, version: info.version, platform: BinaryInfo.platform, size: facts.size, sha256: facts.sha256)
        let place = incoming(facts.sha256)
        try write { () throws(SystemError) in
            try FileSystem.makeDirectories(directory, mode: 0o755)
            try FileSystem.makeDirectories(place, mode: 0o755)
            try FileSystem.write(Array(manifest.text.utf8), to: place + "/manifest", mode: 0o444)
            unsafe unlink(place + "/manifest.sig")
        }
        let target = "\(place)/\(manifest.engine)"
        unsafe unlink(target)
        if unsafe link(path, target) != 0 { try copy(path, target) }
        reach("slot/checked")
        return try self.place(place, manifest, signer: "package", origin: "package", now: now, reach: reach)
    }

    private func copy(_ from: String, _ to: String) throws(ReleaseError) {
        let source = unsafe covey_open(from, O_RDONLY, 0)
        guard source >= 0 else { throw ReleaseError("\(SystemError("open", from))") }
        defer { close(source) }
        do throws(SystemError) {
            var file = try NewFile(to, temporaryPath: to + ".new", mode: 0o755)
            var buffer = [UInt8](repeating: 0, count: 1 << 20)
            while true {
                let count = unsafe Glibc.read(source, &buffer, buffer.count)
                if count < 0 && errno == EINTR { continue }
                guard count >= 0 else { throw SystemError("read", from) }
                if count == 0 { break }
                try file.append(Array(buffer[..<count]))
            }
            try file.finish()
        } catch { throw ReleaseError("\(error)") }
    }

    /// Everything in the folder must be on the disk before the folder gets its final name.
    private func place(
        _ place: String, _ manifest: ArtifactManifest, signer: String, origin: String, now: Int64, reach: (String) -> Void
    ) throws(ReleaseError) -> InstalledRelease {
        let json = JSONValue.object([
            .init("signer", .string(signer)), .init("origin", .string(origin)), .init("installed", .number(now)),
        ])
        try write { () throws(SystemError) in try FileSystem.write(Array(json.text().utf8), to: place + "/origin", mode: 0o444) }
        let program = "\(place)/\(manifest.engine)"
        let descriptor = unsafe covey_open(program, O_RDONLY, 0)
        guard descriptor >= 0 else { throw ReleaseError("\(SystemError("open", program))") }
        defer { close(descriptor) }
        guard fsync(descriptor) == 0 else { throw ReleaseError("\(SystemError("fsync", program))") }
        try write { () throws(SystemError) in try FileSystem.syncParent(of: program) }
        reach("slot/written")
        let name = "\(directory)/\(manifest.slot)"
        guard unsafe rename(place, name) == 0 else { throw ReleaseError("\(SystemError("rename", place))") }
        try write { () throws(SystemError) in try FileSystem.syncParent(of: name) }
        reach("slot/placed")
        guard let slot = slot(manifest.slot) else { throw ReleaseError("\(name) cannot be read") }
        return slot
    }

    // MARK: Cleaning

    /// Removes unused slots beyond the newest few, and unfinished uploads.
    @discardableResult
    package func clean(inUse: Set<String>, now: Int64) -> [String] {
        let old = all().filter { !inUse.contains($0.name) }.dropFirst(Self.keptMax).map(\.name)
        var removed: [String] = []
        for name in old {
            // The folder is renamed first, so that it is no longer a slot, and then deleted.
            let aside = "\(directory)/.removed-\(name)"
            guard unsafe rename("\(directory)/\(name)", aside) == 0 else { continue }
            removed.append(name)
        }
        for name in FileSystem.namesIfReadable(in: directory) {
            var status = stat()
            let path = "\(directory)/\(name)"
            var isLeft = false
            if name.hasPrefix(".incoming-"), unsafe stat(path, &status) == 0 {
                isLeft = now - Int64(status.st_mtim.tv_sec) > Self.incomingAgeMax
            }
            guard name.hasPrefix(".removed-") || isLeft else { continue }
            for file in FileSystem.namesIfReadable(in: path) { unsafe unlink("\(path)/\(file)") }
            unsafe rmdir(path)
        }
        return removed
    }

    // MARK: Helpers

    private func size(_ path: String) -> UInt64 {
        var status = stat()
        return unsafe stat(path, &status) == 0 ? UInt64(status.st_size) : 0
    }

    private func write<Failure: Error>(_ body: () throws(Failure) -> Void) throws(ReleaseError) {
        do throws(Failure) { try body() } catch { throw ReleaseError("\(error)") }
    }
}

/// Remembers the digest of a file that rarely changes but is often asked for.
package struct CachedFileDigest {
    private var key: [Int64] = []
    private var sha256 = ""

    /// Empty when there is no such file.
    package mutating func of(_ path: String) -> String {
        var status = stat()
        guard unsafe stat(path, &status) == 0 else { return "" }
        let now = [
            Int64(status.st_dev), Int64(status.st_ino), Int64(status.st_size), Int64(status.st_mtim.tv_sec),
            Int64(status.st_mtim.tv_nsec), Int64(status.st_ctim.tv_sec), Int64(status.st_ctim.tv_nsec),
        ].map { Int64(truncatingIfNeeded: $0) }
        if now != key || sha256.isEmpty {
            // An empty digest means that it is unknown.
            sha256 = (try? FileDigest.of(path).sha256) ?? ""
            key = now
        }
        return sha256
    }
}
