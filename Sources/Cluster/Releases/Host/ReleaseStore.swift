// The binaries on a host. Each has its own directory, which never changes once it is there:
//
//     /opt/covey/libexec/versions/0.5.0-9b1f0c2a77de/   covey (or etcd), manifest, manifest.sig, origin
//     /opt/covey/libexec/versions/.incoming-SHA256/     an upload; one rename installs it
//
// A release is either complete or absent. Its content is on the disk before it is renamed, and the rename is on the disk before the
// release is used.

import Advice
import Crypto
import Glibc
import IO
import JSON
import Linux
import Primitives
import Rules

package struct InstalledRelease: Sendable, Equatable {
    package var name: String
    package var manifest: ArtifactManifest
    /// The name of the key that signed the binary; empty if it is unsigned.
    package var signer: String
    /// `package` or `upload`.
    package var origin: String
    /// Seconds since 1970.
    var installed: Int64
    /// Why the release cannot be used; empty when it can.
    package var problem = ""
}

package struct ReleaseStore: Sendable {
    let directory: String

    static let damagedPrefix = ".damaged-"
    /// How many unused releases are kept.
    static let unusedReleasesMax = 3
    /// How long an unfinished upload is kept, in seconds.
    static let incomingAgeMax: Int64 = 86_400

    private let disk: any Disk
    private let programs: any ProgramRunner

    init(_ directory: String, on disk: any Disk, _ programs: any ProgramRunner) {
        self.directory = directory
        self.disk = disk
        self.programs = programs
    }

    package func path(_ release: InstalledRelease) -> String { "\(directory)/\(release.name)/\(release.manifest.engine)" }

    private func incoming(_ sha256: String) -> String { "\(directory)/.incoming-\(sha256)" }

    // MARK: Looking

    /// The newest first.
    package func all() throws(ReleaseError) -> [InstalledRelease] {
        try onDisk { try disk.namesIfExists(in: directory).compactMap { try release($0) } }.sorted {
            ($1.installed, $1.name) < ($0.installed, $0.name)
        }
    }

    /// Nil when there is no such release. Only sizes are compared here; `check` compares the contents.
    package func release(_ name: String) throws(ReleaseError) -> InstalledRelease? {
        guard !name.isEmpty, !name.hasPrefix("."), !name.contains("/"),
            try onDisk({ try disk.isDirectory("\(directory)/\(name)") }), let manifest = try manifest(in: "\(directory)/\(name)")
        else { return nil }
        // This file was written before the release got its name.
        let json = try onDisk { try disk.readIfExists("\(directory)/\(name)/origin") }.flatMap { try? JSONValue(parsing: $0) }
        var release = InstalledRelease(
            name: name, manifest: manifest, signer: json?["signer"]?.string ?? "", origin: json?["origin"]?.string ?? "",
            installed: json?["installed"]?.int64 ?? 0)
        if let status = try onDisk({ try disk.statusIfExists(path(release)) }) {
            if UInt64(status.size) != manifest.size {
                release.problem = "its binary has \(status.size) bytes instead of \(manifest.size)"
            }
        } else {
            release.problem = "its binary is missing"
        }
        return release
    }

    /// Nil if the release has to be installed, also if that is because its binary is damaged or unreadable.
    package func intactRelease(sha256: String) throws(ReleaseError) -> InstalledRelease? {
        try all().first { release in release.manifest.sha256 == sha256 && bestEffort { try check(release) } != nil }
    }

    /// Verifies the digest of the whole binary.
    package func check(_ release: InstalledRelease) throws(ReleaseError) {
        guard release.problem.isEmpty else { throw ReleaseError("release \(release.name): \(release.problem)") }
        let facts: FileDigest
        do throws(PKIError) { facts = try disk.pki.digest(path(release)) } catch { throw ReleaseError("release \(release.name): \(error)") }
        guard facts.sha256 == release.manifest.sha256 else {
            throw ReleaseError(
                "release \(release.name) was modified: its binary has SHA-256 \(facts.sha256.prefix(12)), but its manifest "
                    + "specifies \(release.manifest.sha256.prefix(12)). It will not be used; investigate who changed it. "
                    + "To install it again, delete \(path(release)), and run: \(Remedy.apply)")
        }
    }

    package func chunk(of name: String, at offset: UInt64) throws(ReleaseError) -> [UInt8] {
        guard let release = try release(name), offset < release.manifest.size else {
            throw ReleaseError("release \(name.reported) is not installed, or has no byte \(offset)")
        }
        return try onDisk { try disk.read(path(release), range: Int(offset)..<Int(offset) + Self.chunkBytes) }
    }

    /// Small enough for a request from one agent to another.
    private static let chunkBytes = 192 << 10

    // MARK: From elsewhere

    /// Returns the number of bytes already received.
    package func begin(_ manifest: ArtifactManifest, _ signature: [UInt8]) throws(ReleaseError) -> UInt64 {
        let place = incoming(manifest.sha256)
        try onDisk { () throws(SystemError) in
            try disk.makeDirectories(directory, mode: 0o755)
            try disk.makeDirectories(place, mode: 0o755)
            try disk.write(Array(manifest.text.utf8), to: place + "/manifest", mode: 0o444)
            try disk.remove(place + "/manifest.sig")
            if !signature.isEmpty {
                try disk.write(Array(SignatureFile.text(signature).utf8), to: place + "/manifest.sig", mode: 0o444)
            }
        }
        // The agent may have crashed after it had renamed the binary.
        try onDisk {
            let renamed = "\(place)/\(manifest.engine)"
            if try !disk.exists(place + "/program"), try disk.exists(renamed) {
                try disk.rename(renamed, to: place + "/program")
            }
        }
        let received = try size(place + "/program")
        let free = try onDisk { try disk.volume(of: place).freeBytes }
        let needed = manifest.size - min(manifest.size, received) + Self.spareBytes
        guard free >= needed else { throw ReleaseError("\(directory) has \(free >> 20) MiB free, \(needed >> 20) MiB are needed") }
        return received
    }

    /// Uploads must not fill the disk.
    private static let spareBytes: UInt64 = 64 << 20

    /// Returns the number of bytes received. A chunk at another offset is dropped, and the sender continues from the returned one.
    package func append(_ sha256: String, at offset: UInt64, _ bytes: [UInt8]) throws(ReleaseError) -> UInt64 {
        let place = incoming(sha256)
        guard sha256.utf8.count == 64, Hexadecimal.decode(sha256) != nil,
            let manifest = try manifest(in: place)
        else { throw ReleaseError("no upload of a binary with SHA-256 \(sha256.prefix(12)) was started") }
        let path = place + "/program"
        let there = try size(path)
        guard offset == there else { return there }
        guard there + UInt64(bytes.count) <= manifest.size else {
            throw ReleaseError("the upload exceeds the \(manifest.size) bytes specified in the manifest")
        }
        try onDisk { try disk.apply(.append(path, bytes)) }
        return there + UInt64(bytes.count)
    }

    /// Installs the uploaded binary if it matches its manifest. `reach` is called at each crash point.
    func install(_ sha256: String, signer: String, now: Int64, reach: (String) -> Void) throws(ReleaseError) -> InstalledRelease {
        if let there = try intactRelease(sha256: sha256) { return there }
        let directory = incoming(sha256)
        guard let manifest = try manifest(in: directory), manifest.sha256 == sha256
        else { throw ReleaseError("no binary with SHA-256 \(sha256.prefix(12)) was uploaded") }
        let path = directory + "/program"
        let facts: FileDigest
        do throws(PKIError) { facts = try disk.pki.digest(path) } catch { throw ReleaseError("\(error)") }
        guard facts.size == manifest.size, facts.sha256 == sha256 else {
            // The upload starts again, because no byte of it can be trusted.
            if facts.size >= manifest.size { try onDisk { try disk.remove(path) } }
            throw ReleaseError(
                "the uploaded binary has \(facts.size) bytes and SHA-256 \(facts.sha256.prefix(12)); the manifest specifies "
                    + "\(manifest.size) bytes and \(sha256.prefix(12))")
        }
        reach("release/checked")
        try onDisk { try disk.setMode(path, 0o755) }
        let info = BinaryInfo.of(path, programs)
        guard info?.version == manifest.version, info?.engine == manifest.engine else {
            throw ReleaseError(
                "the binary does not run on this host, or does not match its manifest (\(manifest.engine) "
                    + "\(manifest.version)): it reports "
                    + (info.map { "\($0.engine) \($0.version)" } ?? "nothing"))
        }
        try onDisk { try disk.rename(path, to: "\(directory)/\(manifest.engine)") }
        return try place(directory, manifest, signer: signer, origin: "upload", now: now, reach: reach)
    }

    /// Installs the host's own package, which needs no signature because root installed it. The file is hard-linked if possible, since
    /// packages replace files instead of overwriting them, and copied otherwise.
    func install(package path: String, now: Int64, reach: (String) -> Void) throws(ReleaseError) -> InstalledRelease {
        let facts: FileDigest
        do throws(PKIError) { facts = try disk.pki.digest(path) } catch { throw ReleaseError("\(error)") }
        if let there = try intactRelease(sha256: facts.sha256) { return there }
        guard let info = BinaryInfo.of(path, programs) else { throw ReleaseError("\(path) does not report its version (--version)") }
        let manifest = ArtifactManifest(
            engine: info.engine, version: info.version, platform: BinaryInfo.platform, size: facts.size, sha256: facts.sha256)
        let place = incoming(facts.sha256)
        try onDisk { () throws(SystemError) in
            try disk.makeDirectories(directory, mode: 0o755)
            try disk.makeDirectories(place, mode: 0o755)
            try disk.write(Array(manifest.text.utf8), to: place + "/manifest", mode: 0o444)
            try disk.remove(place + "/manifest.sig")
        }
        let target = "\(place)/\(manifest.engine)"
        try onDisk {
            try disk.remove(target)
            do { try disk.makeHardLink(target, to: path) } catch { try disk.copy(path, to: target, mode: 0o755) }
        }
        reach("release/checked")
        return try self.place(place, manifest, signer: "package", origin: "package", now: now, reach: reach)
    }

    /// Everything in the directory must be on the disk before the directory gets its final name.
    private func place(
        _ place: String, _ manifest: ArtifactManifest, signer: String, origin: String, now: Int64, reach: (String) -> Void
    ) throws(ReleaseError) -> InstalledRelease {
        let json = JSONValue.object([
            .init("signer", .string(signer)), .init("origin", .string(origin)), .init("installed", .number(now)),
        ])
        try onDisk { () throws(SystemError) in try disk.write(Array(json.text().utf8), to: place + "/origin", mode: 0o444) }
        let binary = "\(place)/\(manifest.engine)"
        try onDisk { try disk.apply(.sync(binary)) }
        reach("release/written")
        let name = "\(directory)/\(manifest.directoryName)"
        if try onDisk({ try disk.exists(name) }) {
            // The damaged copy is kept for an investigation.
            let aside = "\(directory)/\(Self.damagedPrefix)\(manifest.directoryName)"
            if try onDisk({ try disk.exists(aside) }) { try onDisk { try disk.removeTree(aside) } }
            try onDisk { try disk.rename(name, to: aside) }
        }
        try onDisk { try disk.rename(place, to: name) }
        reach("release/placed")
        guard let release = try release(manifest.directoryName) else { throw ReleaseError("\(name) cannot be read") }
        return release
    }

    // MARK: Cleaning

    /// Removes unused releases beyond the newest few, and unfinished uploads.
    @discardableResult
    package func clean(inUse: Set<String>, now: Int64) throws(ReleaseError) -> [String] {
        let old = try all().filter { !inUse.contains($0.name) }.dropFirst(Self.unusedReleasesMax).map(\.name)
        var removed: [String] = []
        for name in old {
            // The directory is renamed first, so that it is no longer a release, and then deleted.
            let aside = "\(directory)/.removed-\(name)"
            guard bestEffort({ try disk.rename("\(directory)/\(name)", to: aside) }) != nil else { continue }
            removed.append(name)
        }
        // What cannot be removed now only costs space, and is tried again next time.
        for name in try onDisk({ try disk.namesIfExists(in: directory) }) {
            let path = "\(directory)/\(name)"
            var isLeft = false
            if name.hasPrefix(".incoming-"), let status = try onDisk({ try disk.statusIfExists(path) }) {
                isLeft = now - status.modified > Self.incomingAgeMax
            }
            guard name.hasPrefix(".removed-") || isLeft else { continue }
            bestEffort { try disk.removeTree(path) }
        }
        return removed
    }

    // MARK: Helpers

    /// Nil if the manifest is missing or invalid.
    private func manifest(in directory: String) throws(ReleaseError) -> ArtifactManifest? {
        try onDisk { try disk.readIfExists(directory + "/manifest") }.flatMap { ArtifactManifest($0) }
    }

    private func size(_ path: String) throws(ReleaseError) -> UInt64 {
        try onDisk { UInt64(try disk.statusIfExists(path)?.size ?? 0) }
    }

    private func onDisk<Value, Failure: Error>(_ body: () throws(Failure) -> Value) throws(ReleaseError) -> Value {
        do throws(Failure) { return try body() } catch { throw ReleaseError("\(error)") }
    }
}
