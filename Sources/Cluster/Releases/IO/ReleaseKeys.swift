// The keys that may sign a release: those in the inventory, and those that an administrator has put on the host.
//
//     spec.server.artifact.keys: {release-2026: "ed25519:Qm3..."}
//     /etc/covey/release-keys.d/release-2026.pub     the same line, or a public key in PEM form

import Advice
import Crypto
import Inventory
import Linux
import Primitives

package struct ReleaseKeys: Sendable {
    package private(set) var keys: [(name: String, key: PrivateKey)] = []
    /// Files that could not be read as keys. They are reported, so that a broken key does not go unnoticed.
    package private(set) var problems: [String] = []

    /// `directory`: the host's directory of keys; empty without one.
    package init(_ artifact: Inventory.Artifact?, directory: String, on disk: any Disk = LinuxDisk()) {
        for (name, text) in (artifact?.keys ?? [:]).sorted(by: { $0.key < $1.key }) {
            if let key = Ed25519PublicKeyEncoding.key(text) { keys.append((name, key)) }
        }
        guard !directory.isEmpty else { return }
        var files: [String] = []
        do throws(SystemError) { files = try disk.namesIfExists(in: directory) } catch { problems.append("\(error)") }
        for file in files where file.hasSuffix(".pub") || file.hasSuffix(".pem") {
            do throws(PKIError) {
                let key = try Self.load("\(directory)/\(file)", on: disk)
                keys.append((String(file.dropLast(4)), key))
            } catch { problems.append("\(error)") }
        }
    }

    package static func load(_ path: String, on disk: any Disk = LinuxDisk()) throws(PKIError) -> PrivateKey {
        let bytes = try disk.pki.read(path)
        let line = String(decoding: bytes, as: UTF8.self).prefix { !$0.isWhitespace }
        if let key = Ed25519PublicKeyEncoding.key(String(line)) { return key }
        let key = try PrivateKey.publicKey(pem: bytes, source: path)
        guard key.isEd25519 else { throw .unsupportedKey(algorithm: "Ed25519 in \(path)") }
        return key
    }

    /// The key that made the signature; nil when none of them did.
    package func signer(of manifest: [UInt8], _ signature: [UInt8]) -> String? {
        keys.first { DetachedSignature.isValid($0.key, manifest, signature) }?.name
    }

    package struct Refusal: Error, Equatable { package var text: String }

    /// Returns the name of the signer; empty when there is no signature and the inventory allows that.
    package func verifySignature(_ manifest: [UInt8], _ signature: [UInt8], _ artifact: Inventory.Artifact) throws(Refusal) -> String {
        if signature.isEmpty {
            guard artifact.allowsUnsigned else {
                throw Refusal(
                    text: "the binary is not signed; run \(Remedy.signRelease), or set "
                        + "spec.server.artifact.allowUnsigned: true")
            }
            return ""
        }
        // A signature that exists must be valid, even where none is required.
        guard let signer = signer(of: manifest, signature) else {
            let names = keys.map(\.name)
            throw Refusal(
                text: "the signature does not match any trusted key (\(names.isEmpty ? "there are none" : names.joined(separator: ", ")))"
                    + (problems.isEmpty ? "" : "; \(problems.joined(separator: "; "))"))
        }
        if let wanted = artifact.signer, wanted != signer {
            throw Refusal(text: "the binary is signed by \(signer), but spec.server.artifact.signer requires \(wanted)")
        }
        return signer
    }
}

/// `BINARY.manifest.sig`: the signature in base64, on one line.
package enum SignatureFile {
    package static func text(_ signature: [UInt8]) -> String { Base64.encode(signature) + "\n" }

    package static func parse(_ bytes: [UInt8]) -> [UInt8]? {
        let line = bytes.prefix { $0 != 0x0a }
        guard bytes.count <= line.count + 1, let signature = Base64.decode(line), signature.count == DetachedSignature.size
        else { return nil }
        return signature
    }
}
