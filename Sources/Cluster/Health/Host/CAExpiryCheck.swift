// Warns well before a CA expires, because only an operator can rotate it.

import Advice
import Crypto
import Inventory
import Linux
import Rules

enum CAExpiryCheck: HostHealthCheck {
    private static let noticeSecondsMax: Int64 = 90 * 86_400

    static func evaluate(_ member: HealthCheckContext, _ machine: Machine) throws(SystemError) -> HealthFinding? {
        guard let inventory = member.inventory else { return nil }
        let bundles = CARole.inUse(inventory).map {
            (role: $0.rawValue, path: machine.paths.tls + "/" + $0.bundle, lifetime: $0.settings(inventory).lifetime)
        }
        for (role, path, lifetime) in bundles + [("agent", machine.paths.ca, .max)] {
            // A bundle that cannot be read is reported with the certificates. During a rotation, the new CA counts.
            guard let ca = bestEffort({ try machine.parsedFiles.certificates(path) })?.max(by: { $0.notAfter < $1.notAfter }),
                ca.notAfter - machine.now < min(noticeSecondsMax, min(lifetime / 1_000_000_000, ca.notAfter - ca.notBefore) / 4)
            else { continue }
            return HealthFinding(
                problem: .caExpiry,
                evidence: "the \(role) CA is valid only until \(UTCTime.text(ca.notAfter)): \(Remedy.rotateCA(role: role))")
        }
        return nil
    }
}
