// The certificates for --auto-tls and --peer-auto-tls. They are created once, inside the data directory, and then reused.

import Linux
import Primitives

package struct SelfSignedCertificateFiles: Equatable, Sendable {
    package var certificate: String
    package var key: String

    private static let yearSeconds: Int64 = 365 * 24 * 3600

    /// Uses `cert.pem` and `key.pem` in the directory if both exist, and creates them otherwise: ECDSA P-521, organisation `etcd`,
    /// valid for 365 days times `years`. Clients do not verify this certificate, so it keeps working after it has expired. `hosts`
    /// only matters to clients that use it as their CA.
    package static func ensure(
        in directory: String, hosts: [String], years: UInt, isPeer: Bool, now: Int64
    ) throws(PKIError) -> SelfSignedCertificateFiles {
        let files = SelfSignedCertificateFiles(certificate: directory + "/cert.pem", key: directory + "/key.pem")
        if try PKIFileSystem.local.exists(files.certificate), try PKIFileSystem.local.exists(files.key) { return files }
        guard years > 0 else {
            throw .library(what: "selfSignedCertValidity is invalid", reason: "it should be greater than 0")
        }
        try PKIFileSystem.local.makeDirectories(directory)
        let key = try PrivateKey.generate(.p521)
        // Members also present this certificate when they connect to peers, so it must be valid for both roles.
        var profile = CertificateTemplate(
            organizations: ["etcd"], hosts: unique(hosts), usages: isPeer ? [.server, .client] : [.server], now: now,
            validitySeconds: Int64(clamping: years) &* yearSeconds)
        profile.notBefore = now
        let certificate = try Certificate.selfSigned(profile, key)
        // The key is written first. After a crash between the two writes, both files are regenerated.
        try PKIFileSystem.local.write(key.pem, to: files.key, mode: 0o600)
        try PKIFileSystem.local.write(certificate.pem, to: files.certificate, mode: 0o644)
        return files
    }

    private static func unique(_ hosts: [String]) -> [String] {
        var seen: Set<String> = []
        return hosts.filter { seen.insert($0).inserted }
    }
}
