// The part of `covey doctor` that checks the hosts' intermediate CAs, and the certificates on the operator's machine.

import Advice
import AgentProtocol
import Crypto
import IO
import Inventory
import Operations
import Protobuf
import Rules

struct CertificateChecks {
    let file: InventoryFile
    private var inventory: Inventory { file.inventory }

    func issuerChecks(_ session: OperatorSession, _ agent: AgentPB.ObserveResponse) -> [AgentPB.Check] {
        var checks: [AgentPB.Check] = []
        if agent.certificates.contains(where: \.hasOutdatedConstraints) {
            checks.append(
                AgentPB.Check(
                    name: "certs.constraints", verdict: .warn,
                    evidence: "gRPC clients in Python, C++, Ruby and PHP reject the intermediate CA; replacing it needs the CA keys",
                    remedy: Remedy.renewCertificates(host: nil).command(file: file.path)))
        }
        // Only a machine with the CAs can tell this.
        for role in CARole.issuedByCovey(inventory) where inventory.renewsOnHosts {
            guard let held = agent.intermediates.first(where: { $0.name == role.rawValue && $0.problem.isEmpty }) else { continue }
            let isGood = session.isCurrent(held, role)
            let remedy: Remedy = role.settings(inventory).files == nil ? .distributeCAs : .renewCertificates(host: nil)
            checks.append(
                AgentPB.Check(
                    name: "certs.issuer.\(role.rawValue)", verdict: isGood ? .pass : .warn,
                    evidence: isGood ? "holds an intermediate CA" : "the intermediate CA came from other CAs than this machine's",
                    remedy: isGood ? "" : remedy.command(file: file.path)))
        }
        return checks
    }

    /// Checks the operator's own certificates and the CAs on this machine.
    func operatorChecks(_ session: OperatorSession, _ now: Int64) -> [AgentPB.Check] {
        let own = session.identity.certificates.map { own in
            let left = own.leaf.notAfter - now
            return AgentPB.Check(
                name: "certs.operator.\(own.name)", verdict: left > 0 ? .pass : .fail,
                evidence: left > 0 ? "valid for \(CertificateExpiry.span(left))" : "has expired",
                remedy: left > 0 ? "" : "any command renews it: \(Remedy.show(.certificates).command(file: file.path))")
        }
        guard let caSet = session.identity.caSet else { return own }
        let roles = CARole.issuedByCovey(inventory).map { CAKind($0) } + [.agent]
        return own
            + roles.map { role in
                let name = "certs.ca.\(role.rawValue)"
                let remedy =
                    CARotationProcedure.obstacle(role, inventory) == nil
                    ? Remedy.rotateCA(role: role.rawValue).command(file: file.path)
                    : "all its certificates expire with it: replace the CA that spec.tls.\(role.rawValue)CA names"
                guard let left = caSet.localCA(role).map({ $0.certificate.notAfter - now }) else {
                    return AgentPB.Check(name: name, verdict: .warn, evidence: "its key is lost, so no host can be added", remedy: remedy)
                }
                let isExpiring = left <= 365 * 86_400
                return AgentPB.Check(
                    name: name, verdict: isExpiring ? .warn : .pass, evidence: "valid for \(CertificateExpiry.span(left))",
                    remedy: isExpiring ? remedy : "")
            }
    }
}

extension OperatorSession {
    /// Whether a host's intermediate CA is usable. Only a machine with the CAs can also check that the current CA issued it.
    func isCurrent(_ intermediate: AgentPB.CertificateState, _ role: CARole) -> Bool {
        intermediate.problem.isEmpty && coordinator.environment.certificates?.isCurrent(intermediate, role) != false
    }
}
