// The part of `covey doctor` that checks certificates: those of members, of agents, and on the operator's machine.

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

    func memberChecks(
        _ session: OperatorSession, _ host: String, _ agent: AgentPB.ObserveResponse, _ now: Int64
    ) -> [AgentPB.Check] {
        let rules = RenewalRules(inventory, host)
        let renewsItself = inventory.renewsOnHosts
        var checks = agent.certificates.map { leaf in
            let age = rules.age(leaf.notBefore, leaf.notAfter, now: now)
            let failed = agent.isRenewalFailing
            let verdict: AgentPB.Check.Verdict
            if !leaf.problem.isEmpty || age == .ending || age == .expired {
                verdict = .fail
            } else {
                let needsWarning = leaf.isExternal ? age == .due || failed : age == .due && (!renewsItself || failed)
                verdict = needsWarning ? .warn : .pass
            }
            let evidence = leaf.problem.isEmpty ? "valid for \(CertificateExpiryWarning.span(leaf.notAfter - now))" : leaf.problem
            let isRepair = !leaf.problem.isEmpty || age == .expired
            return AgentPB.Check(
                name: "certs.\(leaf.name)", verdict: verdict,
                evidence: evidence + (failed ? "; renewal \(agent.renewal)" : ""),
                remedy: verdict == .pass
                    ? ""
                    : leaf.externalDirectory(inventory).map { CertificateExpiryWarning.remedy(leaf.name, $0, host) }
                        ?? (isRepair ? Remedy.repairCertificates(host: host) : .renewCertificates(host: host)).command(file: file.path))
        }
        if agent.certificates.contains(where: \.hasOutdatedConstraints) {
            checks.append(
                AgentPB.Check(
                    name: "certs.constraints", verdict: .warn,
                    evidence: "gRPC clients in Python, C++, Ruby and PHP reject the intermediate CA; replacing it needs the CA keys",
                    remedy: Remedy.renewCertificates(host: nil).command(file: file.path)))
        }
        for role in CARole.issuedByCovey(inventory) where inventory.renewsOnHosts {
            let held = agent.intermediates.first { $0.name == role.rawValue }
            let isGood = held.map { session.isCurrent($0, role) } ?? false
            let lack = held.map {
                $0.problem.isEmpty ? "the intermediate CA was signed by a different root CA" : "the intermediate CA \($0.problem)"
            }
            checks.append(
                AgentPB.Check(
                    name: "certs.issuer.\(role.rawValue)", verdict: isGood ? .pass : .warn,
                    evidence: isGood ? "holds an intermediate CA" : lack ?? "the intermediate CA is missing",
                    remedy: isGood ? "" : Remedy.distributeCAs.command(file: file.path)))
        }
        return checks
    }

    /// Checks the identity of an agent, whether its host has a member or is a spare.
    func identityCheck(_ host: String, _ agent: AgentPB.ObserveResponse, _ now: Int64) -> AgentPB.Check? {
        guard let own = agent.agentCertificate else { return nil }
        return AgentPB.Check(
            name: "certs.agent", verdict: own.problem.isEmpty ? .pass : .fail,
            evidence: own.problem.isEmpty ? "valid for \(CertificateExpiryWarning.span(own.notAfter - now))" : own.problem,
            remedy: own.problem.isEmpty ? "" : Remedy.enroll(host: host).command(file: file.path))
    }

    /// Checks the operator's own certificates and the CAs on this machine.
    func operatorChecks(_ session: OperatorSession, _ now: Int64) -> [AgentPB.Check] {
        let own = session.identity.certificates.map { own in
            let left = own.leaf.notAfter - now
            return AgentPB.Check(
                name: "certs.operator.\(own.name)", verdict: left > 0 ? .pass : .fail,
                evidence: left > 0 ? "valid for \(CertificateExpiryWarning.span(left))" : "has expired",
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
                    name: name, verdict: isExpiring ? .warn : .pass, evidence: "valid for \(CertificateExpiryWarning.span(left))",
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
