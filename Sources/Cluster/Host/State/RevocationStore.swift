// The certificates that this host no longer accepts: those of removed hosts and of revoked operators. The list is kept with the
// cluster's records. The files for the agent's own port and for the member are made from it. Both read a new file without a restart
// and cut open connections (TLSContext).
//
// Operators change the list in an ordinary operation. Servers look certificates up by serial number and do not check who signed the
// list, so each host signs its own.

import Certificates
import Crypto
import GRPC
import Glibc
import Inventory
import Planner
import Primitives
import Protobuf

extension AgentPaths {
    /// For the agent's own port.
    package var revokedIdentities: String { identity + "/revoked.crl" }
    package func revoked(_ cluster: String) -> String { records(cluster) + "/revoked" }
    /// The certificates issued by hosts that hold an authority.
    func issued(_ cluster: String) -> String { intermediatesDirectory(cluster) + "/issued" }
    func revokedList(_ cluster: String, _ role: CARole) -> String {
        configuration(cluster) + "/" + (role == .client ? CertificateFiles.revokedClients : CertificateFiles.revokedPeers)
    }
}

enum RevocationFile {
    private static let year: Int64 = 365 * 86_400

    static func write(_ serials: [String], to path: String, now: Int64) throws(PKIError) {
        let bytes = serials.compactMap { Hexadecimal.decode($0) }
        if let there = try? RevocationList.load(path), there.count == bytes.count, bytes.allSatisfy(there.contains) { return }
        let signer = try CertificateAuthority.create(name: "revoked here", now: now, validitySeconds: 10 * year)
        let list = try signer.revoke(bytes, number: UInt64(clamping: now), now: now, validitySeconds: 10 * year)
        try PKIFileSystem.write(list.pem, to: path, mode: 0o644)
    }
}

package struct RevocationStore: HostedClusterComponent {
    let hosted: HostedCluster

    package func all() throws(PKIError) -> [AgentPB.IssuedCertificate] {
        try IssuedCertificateIndex(directories.revoked(cluster)).all(now: now)
    }

    /// Empty lists are written, too, because a member that should read a file does not start without it.
    package func write() throws(GRPCStatus) {
        let (own, now) = (try perform { try all() }, now)
        try hosted.files.makeDirectory()
        try perform { () throws(PKIError) in
            for role in CARole.allCases {
                let serials = own.filter { $0.ca == role.rawValue }.map(\.serial)
                try RevocationFile.write(serials, to: directories.revokedList(cluster, role), now: now)
            }
        }
        try perform { () throws(PKIError) in try hostState.identity.writeRevoked() }
    }

    func describe(_ seen: inout AgentPB.ObserveResponse) {
        seen.revoked = hostState.fileErrors.reporting(else: []) { try all() }
        seen.issued = hostState.fileErrors.reporting(else: []) { try IssuedCertificateIndex(directories.issued(cluster)).all(now: now) }
        func trusted(_ role: CARole) -> [String] {
            // A host without a member has no authorities for members.
            ((try? Certificate.load("\(directories.tls(cluster))/\(role.bundle)")) ?? []).map { Hexadecimal.encode($0.fingerprint) }
        }
        (seen.clientTrustDigests, seen.peerTrustDigests) = (trusted(.client), trusted(.peer))
    }
}
