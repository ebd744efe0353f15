// An existing CA that the inventory names (`mode: files`). Its files are read when needed, and never written.

import Crypto
import Inventory
import Linux
import Rules

package struct ExternalCA {
    package let ca: CertificateAuthority
    /// The CA's certificate and any that follow it in the file. All of them are trusted.
    package let bundle: [UInt8]
    /// The CA and those above it, except the root. Clients that trust only the root need them from the server.
    package private(set) var chain: [Certificate] = []

    /// The paths of all such CAs' certificates and keys.
    package static func paths(in inventory: Inventory) -> [String] {
        CARole.allCases.compactMap { $0.settings(inventory).files }.flatMap { [$0.certificate, $0.key] }
    }

    /// Nil if this machine has all of those files.
    package static func missingFile(of inventory: Inventory, on disk: any Disk) -> PKIError? {
        paths(in: inventory).first { !disk.mayExist($0) }.map {
            .library(
                what: $0,
                reason: "does not exist. It belongs to your own CA in spec.tls, which no grant, recovery kit or backup includes. Copy it "
                    + "here. If it is lost, put a new CA there: docs/how-to/use-your-own-ca.md")
        }
    }

    /// Nil unless the settings name such files.
    package init?(_ settings: Inventory.CASettings, now: Int64, _ disk: PKIFileSystem) throws(PKIError) {
        guard let files = settings.files else { return nil }
        bundle = try disk.read(files.certificate)
        let all = try Certificate.chain(pem: bundle, source: files.certificate)
        let certificate = all[0]
        guard certificate.isCA else {
            throw .library(what: files.certificate, reason: "is not a CA certificate, so it cannot issue certificates")
        }
        guard certificate.notAfter > now else { throw .library(what: files.certificate, reason: "the CA has expired") }
        ca = try CertificateAuthority(
            certificate: certificate, key: try disk.key(files.key, mustBePrivate: true))
        var next: Certificate? = certificate
        while let one = next, one.subject != one.issuer, !chain.contains(where: { $0.subject == one.subject }) {
            chain.append(one)
            next = all.filter { one.isSigned(by: $0) && $0.notBefore <= now && $0.notAfter > now }.max { $0.notAfter < $1.notAfter }
        }
    }
}
