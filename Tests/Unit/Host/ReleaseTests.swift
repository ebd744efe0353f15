// Installed releases: manifests and signatures, which binaries are accepted, and the state after a crash at every point.

import AgentProtocol
import Crypto
import Glibc
import IO
import Linux
import TestSupport
import Testing

@testable import Agent
@testable import Host
@testable import Rules

/// Creates a binary that reports its version.
private func binary(_ directory: String, _ version: String = "1.2.3", padding: String = "") throws -> String {
    let path = "\(directory)/covey-\(version)-\(padding.count)"
    try FileSystem.makeDirectories(directory)
    try FileSystem.write(Array("#!/bin/sh\necho 'covey \(version) (etcd API 3.6.0)'\n# \(padding)\n".utf8), to: path, mode: 0o755)
    return path
}

@Suite struct ArtifactManifestTests {
    private let good = ArtifactManifest(
        engine: "covey", version: "1.2.3", platform: "linux/x86_64", size: 7, sha256: String(repeating: "a1", count: 32))

    @Test func `a manifest has exactly one valid encoding`() {
        #expect(ArtifactManifest(Array(good.text.utf8)) == good)
        let text = good.text
        for (what, changed) in [
            ("another first line", text.replacing("artifact 1", with: "artifact 2")), ("no end", String(text.dropLast())),
            ("more", text + "x\n"), ("another order", text.replacing("engine covey\nversion 1.2.3", with: "version 1.2.3\nengine covey")),
            ("a path as version", text.replacing("1.2.3", with: "../1")), ("no size", text.replacing("size 7", with: "size 0")),
            ("too large", text.replacing("size 7", with: "size 99999999999")), ("zeros", text.replacing("size 7", with: "size 07")),
            ("upper case", text.replacing("a1a1", with: "A1A1")), ("another binary", text.replacing("engine covey", with: "engine x")),
            ("nothing", ""), ("carriage returns", text.replacing("\n", with: "\r\n")),
        ] {
            #expect(ArtifactManifest(Array(changed.utf8)) == nil, "\(what)")
        }
    }

    @Test func `a development build is newer than the last release, and older than the next`() {
        let builds = ["0.1.0", "0.2.0-dev", "0.2.0", "0.10.0"].map { version in
            var manifest = good
            manifest.version = version
            return manifest
        }
        for (i, one) in builds.enumerated() {
            for (j, other) in builds.enumerated() { #expect(one.isOlder(than: other) == (i < j), "\(one.version), \(other.version)") }
        }
    }

    @Test func `a public key is one line of text, and verifies only its own signatures`() throws {
        let key = try PrivateKey.generate(.ed25519)
        let line = try Ed25519PublicKeyEncoding.text(key)
        #expect(line.hasPrefix("ed25519:") && line.utf8.count == 52)
        let back = try #require(Ed25519PublicKeyEncoding.key(line))
        let bytes = Array(good.text.utf8)
        let signature = try DetachedSignature.make(key, bytes)
        #expect(DetachedSignature.isValid(back, bytes, signature))
        for index in [0, 31, 63] {
            var changed = signature
            changed[index] ^= 1
            #expect(!DetachedSignature.isValid(back, bytes, changed))
        }
        #expect(!DetachedSignature.isValid(back, bytes + [0], signature) && !DetachedSignature.isValid(back, bytes, []))
        #expect(!DetachedSignature.isValid(try PrivateKey.generate(.ed25519), bytes, signature))
        for text in ["", "ed25519:", "ed25519:AAAA", "rsa:" + line.dropFirst(8), line + "AAAA"] {
            #expect(Ed25519PublicKeyEncoding.key(text) == nil, "\(text)")
        }
        #expect(SignatureFile.parse(Array(SignatureFile.text(signature).utf8)) == signature)
        #expect(SignatureFile.parse(Array(SignatureFile.text(signature).utf8) + [0x41]) == nil)
    }

    @Test func `OpenSSL's command agrees with our signatures`() throws {
        let directory = temporaryDirectory("openssl")
        let key = try PrivateKey.generate(.ed25519)
        let bytes = Array(good.text.utf8)
        try FileSystem.write(key.publicPEM, to: directory + "/key.pem", mode: 0o600)
        try FileSystem.write(bytes, to: directory + "/text", mode: 0o600)
        try FileSystem.write(try DetachedSignature.make(key, bytes), to: directory + "/sig", mode: 0o600)
        let words = ["pkeyutl", "-verify", "-pubin", "-inkey", "key.pem", "-rawin", "-in", "text", "-sigfile", "sig"]
        let result = Subprocess.run("/bin/sh", ["-c", "cd \(directory) && openssl \(words.joined(separator: " "))"])
        #expect(result.status == 0, "\(result.output)")
    }
}

@Suite struct ReleaseStoreTests {
    private let directory = temporaryDirectory("slots")
    private var store: ReleaseStore { ReleaseStore(directory + "/versions", on: LinuxDisk(), BinarySandbox.child) }

    private func manifest(_ path: String) throws -> ArtifactManifest { try ReleaseArtifact.describe(path) }

    private func send(_ path: String, _ store: ReleaseStore) throws -> ArtifactManifest {
        let manifest = try manifest(path)
        let bytes = try FileSystem.read(path)
        var received = try store.begin(manifest, [])
        while received < manifest.size {
            received = try store.append(manifest.sha256, at: received, Array(bytes.dropFirst(Int(received)).prefix(10)))
        }
        return manifest
    }

    @Test func `a chunked upload is installed only if it matches its manifest`() throws {
        let path = try binary(directory)
        let store = store
        let manifest = try send(path, store)
        #expect(try store.all().isEmpty, "not before it has been checked")
        #expect(try store.append(manifest.sha256, at: 3, [1]) == manifest.size, "a chunk at the wrong offset is ignored")
        #expect(throws: ReleaseError.self) { try store.append(manifest.sha256, at: manifest.size, [1]) }
        #expect(throws: ReleaseError.self) { try store.append("../" + manifest.sha256.dropFirst(3), at: 0, [1]) }
        let release = try store.install(manifest.sha256, signer: "me", now: 5) { _ in }
        #expect(release.name == "1.2.3-\(manifest.sha256.prefix(12))" && release.signer == "me" && release.problem.isEmpty)
        try store.check(release)

        let other = try binary(directory, "1.2.4")
        let announced = try self.manifest(other)
        _ = try store.begin(announced, [])
        let wrong = [UInt8](repeating: 0x23, count: Int(announced.size))
        _ = try store.append(announced.sha256, at: 0, wrong)
        #expect(throws: ReleaseError.self) { try store.install(announced.sha256, signer: "", now: 5) { _ in } }
        #expect(try store.begin(announced, []) == 0, "it is sent from the start again")
        #expect(try store.all().count == 1)
    }

    @Test func `a binary whose version differs from its manifest is rejected`() throws {
        let path = try binary(directory)
        var manifest = try manifest(path)
        manifest.version = "9.9.9"
        _ = try store.begin(manifest, [])
        _ = try store.append(manifest.sha256, at: 0, try FileSystem.read(path))
        let failure = #expect(throws: ReleaseError.self) { try store.install(manifest.sha256, signer: "", now: 5) { _ in } }
        #expect(failure?.description.contains("it reports covey 1.2.3") == true)
    }

    @Test(arguments: [false, true])
    func `an install is atomic at every crash point, and a retry completes it`(_ isPackage: Bool) throws {
        let path = try binary(directory)
        let first = store
        if !isPackage { _ = try send(path, first) }
        let sha256 = try manifest(path).sha256
        var states: [(String, String)] = []
        func keep(_ point: String) {
            let copy = "\(directory)/\(point.replacing("/", with: "-"))"
            #expect(Subprocess.run("/bin/cp", ["-a", first.directory, copy]).status == 0)
            states.append((point, copy))
        }
        func install(_ store: ReleaseStore, _ reach: (String) -> Void) throws -> InstalledRelease {
            if isPackage { return try store.install(package: path, now: 5, reach: reach) }
            let manifest = try manifest(path)
            if try store.begin(manifest, []) < manifest.size { _ = try send(path, store) }
            return try store.install(sha256, signer: "", now: 5, reach: reach)
        }
        _ = try install(first, keep)
        #expect(states.map(\.0) == ["release/checked", "release/written", "release/placed"])
        for (point, copy) in states {
            let again = ReleaseStore(copy, on: LinuxDisk(), BinarySandbox.child)
            #expect(try again.all().count == (point == "release/placed" ? 1 : 0), "\(point)")
            let release = try install(again) { _ in }
            try again.check(release)
            #expect(try again.all() == [release], "\(point)")
        }
    }

    @Test func `a modified release is detected before use`() throws {
        let path = try binary(directory)
        let manifest = try send(path, store)
        let release = try store.install(manifest.sha256, signer: "", now: 5) { _ in }
        var bytes = try FileSystem.read(path)
        bytes[bytes.count - 2] ^= 1
        try FileSystem.write(bytes, to: store.path(release), mode: 0o755)
        let failure = #expect(throws: ReleaseError.self) { try store.check(release) }
        #expect(failure?.description.contains("was modified") == true)
        unlink(store.path(release))
        #expect(try store.all().first?.problem == "its binary is missing")
    }

    @Test(arguments: [false, true]) func `installing a release again replaces its damaged binary`(isMissing: Bool) throws {
        let path = try binary(directory)
        let release = try store.install(try send(path, store).sha256, signer: "", now: 5) { _ in }
        unlink(store.path(release))
        if !isMissing { try FileSystem.write(try FileSystem.read(path).reversed(), to: store.path(release), mode: 0o755) }
        #expect(try store.intactRelease(sha256: release.manifest.sha256) == nil)

        let again = try store.install(try send(path, store).sha256, signer: "", now: 5) { _ in }
        try store.check(again)
        #expect(try store.all() == [release])
    }

    @Test func `cleanup keeps the newest three releases and those in use`() throws {
        for number in 1...7 {
            let path = try binary(directory, "1.0.\(number)")
            _ = try store.install(package: path, now: Int64(number)) { _ in }
        }
        let oldest = try #require(try store.all().last)
        let removed = try store.clean(inUse: [oldest.name], now: 100)
        #expect(try removed.count == 3 && store.all().map(\.manifest.version) == ["1.0.7", "1.0.6", "1.0.5", "1.0.1"])
        #expect(try FileSystem.namesIfExists(in: store.directory).allSatisfy { !$0.hasPrefix(".") })
        #expect(try store.clean(inUse: [oldest.name], now: 100).isEmpty)
    }
}

@Suite struct HostReleaseTests {
    private let directory = temporaryDirectory("hostslots")
    private let backend = RecordingBackend()
    private let host: ManagedHost
    private let key: PrivateKey

    init() throws {
        host = ManagedHost.make(directory, backend, time: { 1_700_000_000 })
        key = try PrivateKey.generate(.ed25519)
    }

    private func header(_ epoch: UInt64) -> AgentPB.StepHeader {
        AgentPB.StepHeader(cluster: "main", operation: "a", ballot: .init(epoch: epoch, coordinator: "operator"))
    }

    /// Takes the operation lock with an inventory that has these artifact settings.
    private func begin(_ epoch: UInt64, _ artifact: String) throws {
        let server = artifact.isEmpty ? "" : "  server: {artifact: {file: /x, \(artifact)}}\n"
        let text = "metadata: {name: main}\nspec:\n\(server)  hosts: {kv1: 10.0.0.1, kv2: 10.0.0.2, kv3: 10.0.0.3}\n"
        try host.begin(text, membership: .bootstrapping())
        try #require(host.header == header(epoch))
    }

    private func offer(_ epoch: UInt64, _ manifest: ArtifactManifest, _ signature: [UInt8]) throws -> AgentPB.PrepareUploadResponse {
        try host.step(
            PrepareUploadStep.self,
            AgentPB.PrepareUploadRequest(header: header(epoch), manifest: Array(manifest.text.utf8), signature: signature))
    }

    private func refusal(_ body: () throws -> some Any) -> String {
        do {
            _ = try body()
            return ""
        } catch { return (error as? AgentError)?.message ?? "\(error)" }
    }

    private func sign(_ manifest: ArtifactManifest) throws -> [UInt8] { try DetachedSignature.make(key, Array(manifest.text.utf8)) }

    @Test func `signer, version and platform are checked before the upload starts`() throws {
        let path = try binary(directory + "/made")
        let manifest = try ReleaseArtifact.describe(path)
        let mine = try Ed25519PublicKeyEncoding.text(key)
        let other = try Ed25519PublicKeyEncoding.text(try PrivateKey.generate(.ed25519))
        let cases: [(String, String, [UInt8], String)] = [
            ("nobody signed", "keys: {me: \"\(mine)\"}", [], "is not signed"),
            ("no key is trusted", "sha256: \(manifest.sha256)", try sign(manifest), "there are none"),
            ("another key", "keys: {you: \"\(other)\"}", try sign(manifest), "does not match any trusted key (you)"),
            ("unsigned is allowed, a wrong signature is not", "allowUnsigned: true", try sign(manifest), "does not match any trusted key"),
            ("another signer", "signer: you, keys: {me: \"\(mine)\", you: \"\(other)\"}", try sign(manifest), "requires you"),
            ("another binary", "sha256: \(String(repeating: "0", count: 64)), allowUnsigned: true", [], "artifact.sha256 is 000000000000"),
        ]
        var epoch: UInt64 = 0
        for (what, artifact, signature, text) in cases {
            epoch += 1
            try begin(epoch, artifact)
            let message = refusal { try offer(epoch, manifest, signature) }
            #expect(message.contains("ARTIFACT: ") && message.contains(text), "\(what): \(message)")
            try host.end()
        }
        #expect(try !FileSystem.exists(host.paths.versions), "nothing was taken")
        try begin(7, "allowUnsigned: true")
        var foreign = manifest
        foreign.platform = "linux/riscv64"
        #expect(refusal { try offer(7, foreign, []) }.contains("this host is"))
        foreign = manifest
        foreign.engine = "etcd"
        #expect(refusal { try offer(7, foreign, []) }.contains("engine etcd"))
        #expect(try offer(7, manifest, []).received == 0)
    }

    @Test func `keys on the host are trusted too, and an invalid key file is reported`() throws {
        let manifest = try ReleaseArtifact.describe(try binary(directory + "/made"))
        try FileSystem.makeDirectories(host.paths.releaseKeys)
        try FileSystem.write(Array("rubbish\n".utf8), to: host.paths.releaseKeys + "/b.pub", mode: 0o644)
        try begin(1, "signer: release")
        #expect(refusal { try offer(1, manifest, try sign(manifest)) }.contains("b.pub"))
        try FileSystem.write(key.publicPEM, to: host.paths.releaseKeys + "/release.pem", mode: 0o644)
        #expect(try offer(1, manifest, try sign(manifest)).release.isEmpty)
    }

    private func install(_ epoch: UInt64, _ path: String) throws -> String {
        let manifest = try ReleaseArtifact.describe(path)
        let offered = try offer(epoch, manifest, try sign(manifest))
        if offered.release.isEmpty {
            _ = try host.step(
                UploadChunkStep.self,
                AgentPB.UploadReleaseRequest(
                    header: header(epoch), sha256: manifest.sha256, offset: offered.received, data: try FileSystem.read(path)))
        }
        return try host.step(InstallReleaseStep.self, AgentPB.InstallReleaseRequest(header: header(epoch), sha256: manifest.sha256)).release
    }

    private func activate(_ epoch: UInt64, _ release: String) throws -> AgentPB.StepResponse {
        try host.step(ActivateReleaseStep.self, AgentPB.ActivateReleaseRequest(header: header(epoch), release: release))
    }

    @Test func `activation switches one link, keeps the rollback target, and rejects a modified release`() throws {
        try begin(1, "keys: {me: \"\(try Ed25519PublicKeyEncoding.text(key))\"}")
        let a = try install(1, try binary(directory + "/made", "1.0.0"))
        let b = try install(1, try binary(directory + "/made", "1.1.0"))
        #expect(host.memberRelease.activeRelease() == nil)
        #expect(try activate(1, a).isChanged)
        #expect(try !activate(1, a).isChanged)
        #expect(try activate(1, b).evidence == "\(a) -> \(b)")
        #expect(host.memberRelease.activeRelease() == b)
        #expect(host.machine.linkTarget(host.paths.previousBinaryLink).contains(a))
        #expect(throws: AgentError.self) { try activate(1, "../../../bin") }
        let release = try #require(try host.memberRelease.releases.release(a))
        try FileSystem.write(
            [UInt8](repeating: 0x20, count: Int(release.manifest.size)), to: host.memberRelease.releases.path(release), mode: 0o755)
        #expect(refusal { try activate(1, a) }.contains("was modified"))
        #expect(host.memberRelease.activeRelease() == b)
        #expect(try activate(1, "").isChanged)
        #expect(host.memberRelease.activeRelease() == nil)
    }

    @Test func `a rollback restores the previous rollback target until it is removed`() throws {
        try begin(1, "keys: {me: \"\(try Ed25519PublicKeyEncoding.text(key))\"}")
        let releases = try ["1.0.0", "1.1.0", "1.2.0"].map { try install(1, try binary(directory + "/made", $0)) }
        func lead(to release: String) throws -> AgentPB.StepResponse {
            try host.step(
                SetRollbackTargetStep.self, .init(header: header(1), release: release))
        }
        var former: String? { host.memberRelease.previousRelease() }
        for release in releases { _ = try activate(1, release) }
        #expect(former == releases[1])
        _ = try activate(1, releases[1])
        #expect(former == releases[2], "as the link alone has it")
        #expect(try lead(to: releases[0]).isChanged && former == releases[0])
        #expect(try !lead(to: releases[0]).isChanged)
        #expect(try lead(to: "0.9.0-cleaned").isChanged && former == nil, "what is gone cannot be gone back to")
        _ = try lead(to: releases[0])
        #expect(try lead(to: "").isChanged && former == nil)
        #expect(throws: AgentError.self) {
            try host.step(SetRollbackTargetStep.self, .init(header: header(1)), by: "agent:kv2")
        }
    }

    @Test func `a member does not start with a modified binary or one outside the release store`() throws {
        try begin(1, "keys: {me: \"\(try Ed25519PublicKeyEncoding.text(key))\"}")
        let name = try install(1, try binary(directory + "/made"))
        _ = try activate(1, name)
        try host.memberRelease.verifyActiveBinary()
        let release = try #require(try host.memberRelease.releases.release(name))
        try FileSystem.write(
            [UInt8](repeating: 0x20, count: Int(release.manifest.size)), to: host.memberRelease.releases.path(release), mode: 0o755)
        #expect(refusal { try host.memberRelease.verifyActiveBinary() }.contains("was modified"))
        try host.machine.pointLink(host.paths.binaryLink, to: "/bin/true")
        #expect(refusal { try host.memberRelease.verifyActiveBinary() }.contains("not an installed release"))
        #expect(refusal { try host.control([.start]) }.contains("not an installed release"))
        #expect(backend.calls.isEmpty)
    }

    @Test func `the packaged binary needs no signature but must match the inventory`() throws {
        host.machine.packagedBinary = try binary(directory + "/usr", "2.0.0")
        try begin(1, "")
        let release = try host.step(InstallReleaseStep.self, AgentPB.InstallReleaseRequest(header: header(1))).release
        #expect(try release.hasPrefix("2.0.0-") && host.memberRelease.releases.release(release)?.signer == "package")
        #expect(try !host.step(InstallReleaseStep.self, AgentPB.InstallReleaseRequest(header: header(1))).isChanged)
        // Packages replace files; what is in the slot stays as it was.
        let path = host.machine.packagedBinary
        try FileSystem.write(Array("#!/bin/sh\necho 'covey 2.1.0 (x)'\n".utf8), to: path, mode: 0o755)
        try host.memberRelease.releases.check(try #require(try host.memberRelease.releases.release(release)))
        #expect(try host.step(InstallReleaseStep.self, AgentPB.InstallReleaseRequest(header: header(1))).release.hasPrefix("2.1.0-"))
        var seen = AgentPB.ObserveResponse()
        host.memberRelease.describe(&seen)
        #expect(seen.releases.map(\.version).sorted() == ["2.0.0", "2.1.0"] && seen.activeRelease.isEmpty && seen.runningRelease.isEmpty)
    }

    @Test func `uploads require the operation lock`() throws {
        let path = try binary(directory + "/made")
        let manifest = try ReleaseArtifact.describe(path)
        #expect(throws: AgentError.self) { try offer(1, manifest, []) }
        #expect(throws: AgentError.self) {
            try host.step(UploadChunkStep.self, AgentPB.UploadReleaseRequest(header: header(1), sha256: manifest.sha256, data: [1]))
        }
        for epoch in [UInt64(1), 2] { try begin(epoch, "allowUnsigned: true") }
        #expect(throws: AgentError.self) { try offer(1, manifest, []) }
    }
}
