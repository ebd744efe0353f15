// Warns well before a CA expires, because only an operator can rotate it.

import Advice
import Crypto
import IO
import Inventory
import Linux
import Rules

enum CAExpiryCheck: HostHealthCheck {
    private static let noticeSecondsMax: Int64 = 90 * 86_400

    static func evaluate(_ member: HealthCheckContext, _ machine: Machine) throws(SystemError) -> HealthFinding? {
        guard let inventory = member.inventory else { return nil }
        let bundles = CARole.inUse(inventory).map { role -> (String, String, Inventory.CASettings?, [CertificateKind]) in
            let external = CertificateKind.allCases.filter { $0.ca == role && role.settings(inventory).externalDirectory != nil }
            return (role.rawValue, machine.paths.tls + "/" + role.bundle, role.settings(inventory), external)
        }
        for (role, path, settings, external) in bundles + [("agent", machine.paths.ca, nil, [])] {
            // A bundle that cannot be read is reported with the certificates.
            let bundle = bestEffort { try machine.parsedFiles.certificates(path) } ?? []
            let isOwn = settings?.files != nil
            // The user's bundle begins with the CA that issues. In others, the new CA counts during a rotation.
            guard let issuer = isOwn ? bundle.first : bundle.max(by: { $0.notAfter < $1.notAfter }) else { continue }
            var ca = firstToExpire(above: issuer, in: bundle)
            // An external certificate may outlast a CA that only its own file has.
            for kind in external {
                let chain = bestEffort { try machine.parsedFiles.certificates("\(machine.paths.tls)/\(kind.rawValue).crt") } ?? []
                guard let leaf = chain.first else { continue }
                // A client that has only the root does not know of a successor in the bundle.
                for first in [chain, chain + bundle].map({ firstToExpire(above: leaf, in: $0) })
                where first.notAfter < min(leaf.notAfter, ca.notAfter) { ca = first }
            }
            let lifetime = min((settings?.lifetime ?? .max) / 1_000_000_000, ca.notAfter - ca.notBefore)
            guard ca.notAfter - machine.now < min(noticeSecondsMax, lifetime / 4) else { continue }
            let isManaged = !isOwn && settings?.externalDirectory == nil
            let advice = isManaged ? "\(Remedy.rotateCA(role: role))" : "rotate \(ca.subject) as in docs/how-to/use-your-own-ca.md"
            return HealthFinding(problem: .caExpiry, evidence: "the \(role) CA is valid only until \(UTCTime.text(ca.notAfter)): \(advice)")
        }
        return nil
    }

    /// Of this certificate and the CAs that certify it.
    private static func firstToExpire(above ca: Certificate, in bundle: [Certificate]) -> Certificate {
        let others = bundle.filter { $0.subject != ca.subject }
        guard let parent = others.filter({ $0.subject == ca.issuer }).max(by: { $0.notAfter < $1.notAfter }) else { return ca }
        let above = firstToExpire(above: parent, in: others)
        return above.notAfter < ca.notAfter ? above : ca
    }
}
