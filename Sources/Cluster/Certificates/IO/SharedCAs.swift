// Passes rotated CAs on to recovery kits and full operators (ADR 50). They all have one key, to which each rotation encrypts the CAs. Its
// public half is never revealed, so whatever it decrypts comes from one of its holders, wherever it was found.
//
//     shared.key        that key. Until the first rotation, it is derived from the agent CA's
//     shared.version    the number of the last version that this machine has written or installed
//     shared.update     a version that is being installed

import Advice
import AgentProtocol
import Crypto
import Digest
import JSON
import Linux
import Primitives
import Protobuf
import Rules

package struct SharedCAs: Sendable {
    /// Where agents serve them, for machines that they would no longer let in.
    package static let httpPath = "/shared-cas"
    package static let versionFile = "shared.version"
    package static let bytesMax = 1 << 20

    package enum Adoption: Sendable {
        case installed, notNewer
        /// They are forged, or follow a rotation for a compromise.
        case unreadable
    }

    private struct Contents {
        var version: Int64
        /// By name.
        var files: [String: String]
    }

    private let directory: String
    private let disk: any Disk
    private var files: PKIFileSystem { disk.pki }
    private var keyPath: String { directory + "/shared.key" }
    private var updatePath: String { directory + "/shared.update" }

    package init(_ state: StateDirectory) {
        directory = state.pki
        disk = state.disk
    }

    // MARK: Sharing

    /// Returns this machine's CAs in their encrypted form; nil if `current` already has them. Once that is published, `adopt` it.
    func update(replacing current: [UInt8]) throws(PKIError) -> [UInt8]? {
        let (own, published) = (try localFiles(), try decrypt(current))
        if published?.files == own { return nil }
        // The key was replaced without this machine, so its own copy may be in the wrong hands.
        let identity = published == nil && !current.isEmpty ? .generate() : try identity()
        try store(identity)

        let version = max(try localVersion(), published?.version ?? 0) + 1
        let members = own.sorted { $0.key < $1.key }.map { JSONValue.Member($0.key, .string($0.value)) }
        let json = JSONValue.object([.init("version", .number(version)), .init("files", .object(members))])
        return AgeEncryptor.encrypt(Array(json.text().utf8), to: [identity.recipient])
    }

    /// Shuts out all existing kits, and the other full operators.
    func replaceKey() throws(PKIError) { try store(.generate()) }

    /// Empty before the first rotation.
    package static func published(inRecordAt path: String) throws -> [UInt8] {
        try AgentPB.Record(decoding: AgentPB.SignedRecord(decoding: FileSystem.read(path)).payload).sharedCas
    }

    // MARK: Receiving

    @discardableResult
    package func adopt(_ encrypted: [UInt8]) throws(PKIError) -> Adoption {
        guard let contents = try decrypt(encrypted) else { return .unreadable }
        guard try contents.version > localVersion() else { return .notNewer }
        try store(try identity())
        try archiveCAs(absentFrom: contents)
        try files.write(encrypted, to: updatePath, mode: 0o600)
        try finishUpdate()
        return .installed
    }

    /// The agent CAs of a newer version, without installing it. Nil if it is unreadable.
    package func newerAgentCAs(in encrypted: [UInt8]) throws(PKIError) -> [Certificate]? {
        guard let contents = try decrypt(encrypted) else { return nil }
        guard try contents.version > localVersion() else { return [] }
        var found: [Certificate] = []
        for place in ["", ".next", ".former", ".backups"] {
            guard let pem = contents.files["agent-ca\(place).crt"] else { continue }
            found += try Certificate.chain(pem: Array(pem.utf8), source: "the shared CAs")
        }
        return found
    }

    /// Nil unless another machine has replaced a CA for a compromise, so that this one has neither its key nor a way to get later ones.
    package func exclusionNotice(_ record: ClusterRecord) throws(PKIError) -> String? {
        guard !record.sharedCAs.isEmpty, try decrypt(record.sharedCAs) == nil else { return nil }
        for role in CARole.allCases.map(\.rawValue) {
            guard let pem = try files.readIfExists("\(directory)/\(role)-ca.crt") else { continue }
            let hasKey = try files.exists("\(directory)/\(role)-ca.key")
            guard !hasKey || record.successor(of: pem, role) != nil else { continue }
            return "this machine lacks the \(role) CA's key since a rotation for a compromise. Ask the operator who has it for a new "
                + "grant with --full: \(Remedy.requestGrant(name: "NAME"))"
        }
        return nil
    }

    /// Several files cannot be replaced atomically, so this is repeated before the CAs are used.
    func finishUpdate() throws(PKIError) {
        guard let encrypted = try files.readIfExists(updatePath) else { return }
        guard let new = try decrypt(encrypted) else { throw .library(what: updatePath, reason: "is damaged; import a recovery kit") }
        let old = try localFiles()
        for name in old.keys.sorted() where new.files[name] == nil {
            // The other machine may have lost a key that this one has.
            let certificate = String(name.dropLast(3)) + "crt"
            if name.hasSuffix(".key"), new.files[certificate] != nil, new.files[certificate] == old[certificate] { continue }
            try files.remove("\(directory)/\(name)")
        }
        for (name, text) in new.files.sorted(by: { $0.key < $1.key }) where old[name] != text {
            try files.write(Array(text.utf8), to: "\(directory)/\(name)", mode: name.hasSuffix(".crt") ? 0o644 : 0o600)
        }
        try files.write(Array(String(new.version).utf8), to: "\(directory)/\(Self.versionFile)", mode: 0o600)
        try files.remove(updatePath)
    }

    private func archiveCAs(absentFrom new: Contents) throws(PKIError) {
        for role in CAKind.allCases where try files.exists("\(directory)/\(role.rawValue)-ca.crt") {
            let store = try CAStore(directory, role, on: disk)
            let pem = String(decoding: store.current.pem, as: UTF8.self)
            if !["", ".former"].contains(where: { new.files["\(role.rawValue)-ca\($0).crt"] == pem }) { try store.archiveCopyOfCurrent() }
        }
    }

    // MARK: Files

    private static func isShared(_ name: String) -> Bool {
        CAKind.allCases.contains { name.hasPrefix("\($0.rawValue)-ca.") } && [".crt", ".key", ".operators"].contains(where: name.hasSuffix)
            && !name.contains("/")
    }

    private func localFiles() throws(PKIError) -> [String: String] {
        var found: [String: String] = [:]
        for name in try files.names(in: directory) where Self.isShared(name) {
            found[name] = String(decoding: try files.read("\(directory)/\(name)"), as: UTF8.self)
        }
        return found
    }

    private func localVersion() throws(PKIError) -> Int64 {
        let path = "\(directory)/\(Self.versionFile)"
        guard let bytes = try files.readIfExists(path) else { return 0 }
        guard let version = Int64(String(decoding: bytes, as: UTF8.self)) else { throw .library(what: path, reason: "is not a number") }
        return version.bounded
    }

    private func identity() throws(PKIError) -> AgeIdentity {
        let text =
            if let stored = try files.readIfExists(keyPath) {
                String(decoding: stored, as: UTF8.self)
            } else {
                AgeIdentityEncoding.text(
                    SHA256Digest.hash(Array("covey shared CAs\0".utf8) + (try files.read(directory + "/agent-ca.key"))))
            }
        guard let identity = AgeIdentity(text) else { throw .library(what: keyPath, reason: "is damaged; import a recovery kit") }
        return identity
    }

    private func store(_ identity: AgeIdentity) throws(PKIError) {
        let bytes = Array(identity.secretText.utf8)
        if try files.readIfExists(keyPath) != bytes { try files.write(bytes, to: keyPath, mode: 0o600) }
    }

    /// Nil for anything that a holder of the key has not written.
    private func decrypt(_ encrypted: [UInt8]) throws(PKIError) -> Contents? {
        guard !encrypted.isEmpty else { return nil }
        let identity = try identity()
        guard let json = try? JSONValue(parsing: AgeDecryptor.decrypt(encrypted, with: [identity])), let version = json["version"]?.int64,
            let members = json["files"]?.members, members.allSatisfy({ Self.isShared($0.name) })
        else { return nil }
        return Contents(version: version.bounded, files: Dictionary(members.map { ($0.name, $0.value.string ?? "") }) { first, _ in first })
    }
}
