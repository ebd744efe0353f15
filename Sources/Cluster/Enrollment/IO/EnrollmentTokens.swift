// One-time tokens with which a host can request its agent's identity: `ID.SECRET`. A token is valid for one host, for a short time,
// and once. Only its hash is stored, and its file is renamed when it is used.
//
//     .covey/main/tokens/ID.json    unused
//     .covey/main/tokens/ID.used    used

import Advice
import Crypto
import Digest
import Glibc
import JSON
import Linux
import Primitives
import Rules

package struct EnrollmentTokens: Sendable {
    /// The name that hosts verify, at whatever address they reach the operator.
    package static let serverName = "covey-enrollment"

    package let directory: String

    package enum Refusal: Error, Sendable, Equatable, CustomStringConvertible {
        /// The token does not exist or its secret is wrong. The caller must not learn which.
        case notValid
        case used
        case expired(secondsAgo: Int64)
        case otherHost(asked: String, meant: String)
        case records(String)

        package var description: String {
            let again = "create a new one on the operator's machine: \(Remedy.enroll(host: "HOST", .withToken))"
            return switch self {
            case .notValid: "the token is not valid: compare it with the printed command, or \(again)"
            case .used: "the token has been used already (tokens are single-use); \(again)"
            case .expired(let seconds): "the token expired \(CertificateExpiry.span(seconds)) ago: \(again)"
            case .otherHost(let asked, let meant): "the token is for \(meant), not for \(asked)"
            case .records(let reason): "cannot read the enrollment tokens: \(reason)"
            }
        }
    }

    package init(_ directory: StateDirectory) { self.directory = directory.root + "/tokens" }

    package init(directory: String) { self.directory = directory }

    /// Creates a token. Only its hash is stored, so the secret cannot be shown again.
    package func create(for host: String, lifetimeSeconds: Int64, now: Int64) throws(PKIError) -> String {
        let (id, secret) = (Hexadecimal.encode(SecureRandom.bytes(4)), Hexadecimal.encode(SecureRandom.bytes(16)))
        let json = JSONValue.object([
            .init("host", .string(host)), .init("expires", .number(now + lifetimeSeconds)), .init("hash", .string(Self.hash(secret))),
        ])
        try PKIFileSystem.local.makeDirectories(directory)
        try PKIFileSystem.local.write(Array(json.text().utf8), to: "\(directory)/\(id).json", mode: 0o600)
        return "\(id).\(secret)"
    }

    /// Consumes the token. An invalid one changes nothing.
    package func redeem(_ token: String, for host: String, now: Int64) throws(Refusal) {
        let path = try check(token, for: host, now: now)
        // When two hosts use the token at the same moment, only one succeeds.
        do throws(SystemError) { try FileSystem.rename(path + ".json", to: path + ".used") } catch {
            throw error.code == ENOENT ? .used : .records("\(error)")
        }
        do throws(SystemError) { try FileSystem.syncParent(of: path) } catch { throw .records("\(error)") }
    }

    /// Throws if the token cannot be redeemed now; otherwise returns the path of its record.
    @discardableResult
    package func check(_ token: String, for host: String, now: Int64) throws(Refusal) -> String {
        let parts = token.split(separator: ".", omittingEmptySubsequences: false).map(String.init)
        guard parts.count == 2, Self.isHexadecimal(parts[0], 8), Self.isHexadecimal(parts[1], 32) else { throw .notValid }
        let path = "\(directory)/\(parts[0])"
        let unused: [UInt8]?
        var bytes: [UInt8]?
        do throws(SystemError) {
            unused = try FileSystem.readIfExists(path + ".json")
            if unused == nil { bytes = try FileSystem.readIfExists(path + ".used") } else { bytes = unused }
        } catch { throw .records(error.reason) }  // without the path: the caller is not authenticated
        guard let bytes, let json = try? JSONValue(parsing: bytes), let hash = json["hash"]?.string, let meant = json["host"]?.string,
            let expires = json["expires"]?.int64, ConstantTimeComparison.equal(Array(hash.utf8), Array(Self.hash(parts[1]).utf8))
        else { throw .notValid }
        if unused == nil { throw .used }
        guard now < expires else { throw .expired(secondsAgo: now - expires) }
        guard host == meant else { throw .otherHost(asked: host, meant: meant) }
        return path
    }

    /// Deletes tokens that expired more than a day ago.
    package func removeExpired(now: Int64) {
        // Expired tokens are refused anyway, so one that cannot be read or removed now is left for the next call.
        for name in bestEffort({ try FileSystem.names(in: directory) }) ?? [] {
            guard let bytes = bestEffort({ try FileSystem.read("\(directory)/\(name)") }) else { continue }
            // A damaged token file is deleted too.
            let json = try? JSONValue(parsing: bytes)
            if now - (json?["expires"]?.int64 ?? 0) > 86_400 { FileSystem.removeBestEffort("\(directory)/\(name)") }
        }
    }

    private static func hash(_ secret: String) -> String { Hexadecimal.encode(SHA256Digest.hash(Array(secret.utf8))) }

    private static func isHexadecimal(_ text: String, _ count: Int) -> Bool {
        text.utf8.count == count && text.utf8.allSatisfy { (0x30...0x39).contains($0) || (0x61...0x66).contains($0) }
    }
}

/// The fingerprint by which users verify a CA: `sha256:` and the hash of its certificate.
package enum CAFingerprint {
    package static func of(_ ca: Certificate) -> String { "sha256:" + Hexadecimal.encode(ca.fingerprint) }

    package static func matches(_ pin: String, _ ca: Certificate) -> Bool {
        let typed = pin.hasPrefix("sha256:") ? pin : "sha256:" + pin
        return ConstantTimeComparison.equal(Array(typed.lowercased().utf8), Array(of(ca).utf8))
    }
}
