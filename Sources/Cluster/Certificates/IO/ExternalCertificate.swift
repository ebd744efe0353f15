// Externally issued certificates (`mode: external`). Another tool writes them into a directory on each host, which the agent only reads:
//
//     client-ca.crt  server.crt server.key  client.crt client.key      of clientCA
//     peer-ca.crt    peer.crt peer.key                                 of peerCA
//
// The agent polls the directory, validates new files, and copies them into the member's directory. A replacement is treated like a
// renewal: it is rolled back unless the ports present the new certificate. On a host with an issuer, only the bundles are read.

import Crypto
import Inventory
import Linux
import Rules

package struct ExternalCertificate: Sendable {
    package struct Refusal: Error, Equatable, CustomStringConvertible {
        package var description: String
        package init(description: String) { self.description = description }
    }

    package let certificate: [UInt8]
    package let key: [UInt8]
    package let bundle: [UInt8]

    package init(certificate: [UInt8], key: [UInt8], bundle: [UInt8]) {
        (self.certificate, self.key, self.bundle) = (certificate, key, bundle)
    }

    package static func bundleFile(_ kind: CertificateKind, _ inventory: Inventory, root: String) -> String {
        "\(root)\(directory(kind, inventory) ?? "")/\(kind.ca.bundle)"
    }

    /// Nil if Covey issues this kind of certificate.
    package static func directory(_ kind: CertificateKind, _ inventory: Inventory) -> String? {
        kind.ca.settings(inventory).externalDirectory
    }

    /// `root` is the agent's root directory, which is prepended to the path in the inventory.
    package init(_ kind: CertificateKind, _ host: Inventory.Host, _ inventory: Inventory, root: String, now: Int64, on disk: any Disk)
        throws(Refusal)
    {
        let directory = root + (Self.directory(kind, inventory) ?? "")
        let path = "\(directory)/\(kind.rawValue)"
        let setting = "spec.tls.\(kind.ca.rawValue)CA"
        let trusted: [Certificate]
        let chain: [Certificate]
        let own: PrivateKey
        do throws(PKIError) {
            bundle = try disk.pki.read("\(directory)/\(kind.ca.bundle)")
            certificate = try disk.pki.read(path + ".crt")
            trusted = try Certificate.chain(pem: bundle, source: "\(directory)/\(kind.ca.bundle)")
            chain = try Certificate.chain(pem: certificate, source: path + ".crt")
            own = try disk.pki.key(path + ".key", mustBePrivate: true)
            key = try disk.pki.read(path + ".key")
        } catch {
            var text = "\(error)"
            if case .file = error { text += "; \(setting) has mode external, so you must provide this file" }
            throw Refusal(description: text)
        }
        guard let problem = kind.problem(chain, own, trusted: trusted, host, inventory, now: now) else { return }
        let names = kind.names(host, inventory)
        throw Refusal(
            description: "\(path).crt \(problem); have it reissued for \(names.isEmpty ? "a client" : names.joined(separator: ", ")) ("
                + kind.usages.map(\.rawValue).joined(separator: ", ") + "), by a CA in \(directory)/\(kind.ca.bundle)")
    }

    /// Whether these files differ from the ones in use.
    package func differs(_ kind: CertificateKind, than directory: String, on disk: any Disk) -> Bool {
        // Files that cannot be read count as different.
        bestEffort { try disk.read("\(directory)/\(kind.rawValue).crt") } != certificate
            || bestEffort { try disk.read("\(directory)/\(kind.ca.bundle)") } != bundle
    }

    package func write(_ kind: CertificateKind, to directory: String, on disk: any Disk) throws(PKIError) {
        try disk.pki.write(bundle, to: "\(directory)/\(kind.ca.bundle)", mode: 0o644)
        try disk.pki.write(key, to: "\(directory)/\(kind.rawValue).key", mode: 0o600)
        try disk.pki.write(certificate, to: "\(directory)/\(kind.rawValue).crt", mode: 0o644)
    }
}

/// The operator's externally issued client certificate, from the directory of the same name on the operator's machine.
package struct ExternalOperatorCertificate {
    package let bundle: [UInt8]

    /// Copies the certificate to the directory from which commands load it.
    package init?(_ inventory: Inventory, to place: String, now: Int64, on disk: any Disk) throws(PKIError) {
        guard let given = inventory.clientCA.externalDirectory else { return nil }
        // For an adopted cluster, `covey adopt` has installed the files. If this machine is one of the hosts, the external directory
        // holds that host's certificate instead of the operator's.
        // Even a dry run with another mode replaces those files with Covey's, so a copy is kept for the way back. It also shows that the
        // cluster was adopted, once no host has its unit any more.
        let copy = place + "/external"
        let isAdopted = inventory.hosts.contains { $0.unit != nil } || disk.mayExist(copy + "/client.crt")
        let isInPlace = isAdopted && disk.mayExist(place + "/client.crt")
        let hasCopy = isInPlace && disk.mayExist(copy + "/client.crt")
        let isReplaced = hasCopy ? try disk.pki.certificates(place + "/client.crt")[0].clusterUID != nil : false
        let source = isReplaced ? copy : isInPlace ? place : given
        let path = source + "/client"
        let ca = isInPlace ? source + "/ca.crt" : "\(given)/\(CARole.client.bundle)"
        bundle = try disk.pki.read(ca)
        let trusted = try Certificate.chain(pem: bundle, source: ca)
        let chain = try disk.pki.certificates(path + ".crt")
        let key = try disk.pki.key(path + ".key", mustBePrivate: true)
        guard chain[0].belongs(to: key) else { throw .mismatch(certificate: path + ".crt", key: path + ".key") }
        if let problem = CertificateChainVerifier.verificationError(chain, trusted: trusted, usages: [.client], at: now) {
            throw .library(
                what: path + ".crt",
                reason: "\(problem); spec.tls.clientCA has mode external, so obtain a new operator certificate from your CA")
        }
        for directory in isInPlace ? [place, copy] : [place] {
            try disk.pki.makeDirectories(directory)
            try disk.pki.write(bundle, to: directory + "/ca.crt", mode: 0o644)
            try disk.pki.write(try disk.pki.read(path + ".key"), to: directory + "/client.key", mode: 0o600)
            try disk.pki.write(try disk.pki.read(path + ".crt"), to: directory + "/client.crt", mode: 0o644)
        }
    }
}
