// The release that the inventory names, on the operator's machine. It is verified before any host is changed.
//
//     covey-0.5.0              spec.server.artifact.file
//     covey-0.5.0.manifest     its engine, version, platform and digest
//     covey-0.5.0.manifest.sig the signature of the manifest

import Crypto
import Glibc
import Inventory
import Linux
import Operations
import Primitives
import Rules

package struct ReleaseArtifact: Sendable {
    package let path: String
    package let manifest: ArtifactManifest
    /// The exact text of the manifest that was signed.
    package let text: [UInt8]
    /// Empty if the release is not signed.
    package let signature: [UInt8]

    package static func manifestPath(_ binary: String) -> String { binary + ".manifest" }
    package static func signaturePath(_ binary: String) -> String { binary + ".manifest.sig" }

    /// Nil if the inventory names no release. `mayRun` is false for a plan, whose file may come from a branch that nobody has reviewed.
    package init?(_ inventory: Inventory, mayRun: Bool) throws(OperationError) {
        guard let path = inventory.artifact.file else { return nil }
        do throws(ReleaseError) {
            try self.init(path) { facts throws(ReleaseError) in
                if mayRun, inventory.artifact.allowsUnsigned { return try Self.describe(path, facts) }
                // `check` refuses an unsigned binary whatever its version, unless the inventory allows it.
                guard let version = inventory.artifact.allowsUnsigned ? inventory.version : inventory.version ?? "0" else {
                    throw ReleaseError("it has no manifest, and a plan does not run it. Sign it, or set spec.server.version")
                }
                return ArtifactManifest(
                    engine: inventory.engine.name, version: version, platform: BinaryInfo.platform, size: facts.size, sha256: facts.sha256)
            }
            try check(inventory)
        } catch { throw OperationError(.refused, text: "ARTIFACT: \(path): \(error).") }
    }

    /// Reads the binary's manifest. Without one, the binary is run to get its version.
    package init(_ path: String) throws(ReleaseError) {
        try self.init(path) { facts throws(ReleaseError) in try Self.describe(path, facts) }
    }

    private init(_ path: String, withoutManifest describe: (FileDigest) throws(ReleaseError) -> ArtifactManifest) throws(ReleaseError) {
        let facts: FileDigest
        do throws(PKIError) { facts = try PKIFileSystem.local.digest(path) } catch { throw ReleaseError("\(error)") }
        self.path = path
        let manifestPath = Self.manifestPath(path)
        let signaturePath = Self.signaturePath(path)
        guard FileSystem.mayExist(manifestPath) else {
            guard !FileSystem.mayExist(signaturePath) else { throw ReleaseError("\(signaturePath) exists, but \(manifestPath) is missing") }
            manifest = try describe(facts)
            text = Array(manifest.text.utf8)
            signature = []
            return
        }
        do throws(PKIError) {
            text = try PKIFileSystem.local.read(manifestPath)
            guard let read = ArtifactManifest(text) else { throw PKIError.library(what: manifestPath, reason: "is not a manifest") }
            manifest = read
            if try PKIFileSystem.local.exists(signaturePath) {
                guard let parsed = SignatureFile.parse(try PKIFileSystem.local.read(signaturePath)) else {
                    throw PKIError.library(what: signaturePath, reason: "is not a signature: 64 bytes in base64 are expected")
                }
                signature = parsed
            } else {
                signature = []
            }
        } catch { throw ReleaseError("\(error)") }
        guard facts.sha256 == manifest.sha256, facts.size == manifest.size else {
            throw ReleaseError(
                "the binary has SHA-256 \(facts.sha256.prefix(12)) and \(facts.size) bytes, but its manifest specifies "
                    + "\(manifest.sha256.prefix(12)) and \(manifest.size): it was modified, or the manifest belongs to another "
                    + "binary")
        }
    }

    package static func describe(_ path: String) throws(ReleaseError) -> ArtifactManifest {
        let facts: FileDigest
        do throws(PKIError) { facts = try PKIFileSystem.local.digest(path) } catch { throw ReleaseError("\(error)") }
        return try describe(path, facts)
    }

    /// Runs the binary to get its engine and version.
    package static func describe(_ path: String, _ facts: FileDigest) throws(ReleaseError) -> ArtifactManifest {
        guard let info = BinaryInfo.of(path, BinarySandbox.child) else {
            throw ReleaseError("the binary does not run on this machine, or its --version output is not that of covey or etcd")
        }
        return ArtifactManifest(
            engine: info.engine, version: info.version, platform: BinaryInfo.platform, size: facts.size, sha256: facts.sha256)
    }

    private func check(_ inventory: Inventory) throws(ReleaseError) {
        if let wanted = inventory.artifact.sha256, wanted != manifest.sha256 {
            throw ReleaseError(
                "the binary has SHA-256 \(manifest.sha256.prefix(12)), but spec.server.artifact.sha256 is \(wanted.prefix(12))")
        }
        if let wanted = inventory.version, wanted != manifest.version {
            throw ReleaseError("the binary is version \(manifest.version), but spec.server.version is \(wanted)")
        }
        guard manifest.engine == inventory.engine.name else {
            throw ReleaseError("the binary is engine \(manifest.engine), but spec.server.engine is \(inventory.engine.name)")
        }
        // If only the hosts have keys, they check the signature.
        let keys = ReleaseKeys(inventory.artifact, directory: "")
        guard signature.isEmpty || !keys.keys.isEmpty else { return }
        do throws(ReleaseKeys.Refusal) { _ = try keys.verifySignature(text, signature, inventory.artifact) } catch {
            if signature.isEmpty || inventory.artifact.signer.map({ name in keys.keys.contains { $0.name == name } }) == true {
                throw ReleaseError(error.text)
            }
        }
    }

    package var release: LocalRelease { LocalRelease(path: path, manifest: manifest, manifestText: text, signature: signature) }
}

package struct ReleaseError: Error, Equatable, CustomStringConvertible {
    package var description: String
    package init(_ text: String) { description = text }
}
