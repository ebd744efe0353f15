// The part of `covey doctor` that checks certificates: those of members, of agents, and on the operator's machine.

import Certificates
import Operations
import Planner
import Protobuf

extension FleetCommand {
    func certificateChecks(
        _ fleet: Fleet, _ host: String, _ agent: AgentPB.ObserveResponse, _ now: Int64
    ) -> [AgentPB.Check] {
        let rules = RenewalRules(inventory, host)
        let renewsItself = CertificateKind.inUse(inventory).allSatisfy {
            !$0.ca.settings(inventory).issuers.isEmpty || ExternalCertificate.directory($0, inventory) != nil
        }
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
                    : externalDirectory(leaf).map { CertificateExpiryWarning.remedy(leaf.name, $0, host) }
                        ?? "covey certs \(isRepair ? "repair" : "renew") \(host)")
        }
        for role in IntermediateCAKind.allCases where role.issuerHosts(inventory).contains(host) {
            let held = agent.intermediates.first { $0.name == role.rawValue }
            let isGood = fleet.intermediateCAs.isCurrent(held, role)
            let lack = held.map {
                $0.problem.isEmpty ? "the intermediate CA was signed by a different root CA" : "the intermediate CA \($0.problem)"
            }
            checks.append(
                AgentPB.Check(
                    name: "certs.issuer.\(role.rawValue)", verdict: isGood ? .pass : .warn,
                    evidence: isGood ? "holds an intermediate CA" : lack ?? "the intermediate CA is missing",
                    remedy: isGood ? "" : "covey ca distribute -f \(file.path)"))
        }
        return checks
    }

    /// Checks the identity of an agent, whether its host has a member or is a spare.
    func identityCheck(_ host: String, _ agent: AgentPB.ObserveResponse, _ now: Int64) -> AgentPB.Check? {
        guard let own = agent.agentCertificate else { return nil }
        let age = AgentIdentity.rules(inventory, host).age(own.notBefore, own.notAfter, now: now)
        let failed = agent.isAgentRenewalFailing
        let renewsItself = !IntermediateCAKind.agent.issuerHosts(inventory).isEmpty
        let verdict: AgentPB.Check.Verdict =
            !own.problem.isEmpty || age == .ending || age == .expired
            ? .fail : age == .due && (!renewsItself || failed) ? .warn : .pass
        return AgentPB.Check(
            name: "certs.agent", verdict: verdict,
            evidence: (own.problem.isEmpty ? "valid for \(CertificateExpiryWarning.span(own.notAfter - now))" : own.problem)
                + (failed ? "; renewal \(agent.agentRenewal)" : ""),
            remedy: verdict == .pass ? "" : own.problem.isEmpty ? "covey certs renew \(host)" : AgentIdentity.reenrollAdvice(host))
    }

    /// Checks the operator's own certificates and the authorities on this machine, because they expire as well.
    func operatorChecks(_ fleet: Fleet, _ now: Int64) -> [AgentPB.Check] {
        let own = operatorCertificates(fleet).map { own in
            let left = own.leaf.notAfter - now
            return AgentPB.Check(
                name: "certs.operator.\(own.name)", verdict: left > 0 ? .pass : .fail,
                evidence: left > 0 ? "valid for \(CertificateExpiryWarning.span(left))" : "has expired",
                remedy: left > 0 ? "" : "any command renews it: covey certs ls -f \(file.path)")
        }
        let warning = AgentIdentity.lifetime
        return own
            + IntermediateCAKind.allCases.compactMap { role in
                guard let left = fleet.identity.caSet?.localCA(role).map({ $0.certificate.notAfter - now }) else { return nil }
                let remedy =
                    role == .agent
                    ? "before it expires: move agent-ca.crt and agent-ca.key out of \(fleet.caSet.directory.pki), run "
                        + "`covey agent release` on each host, then covey enroll HOST --release TOKEN"
                    : "all its certificates expire with it: plan for a new cluster, or provide a longer-lived CA (mode: files)"
                return AgentPB.Check(
                    name: "certs.ca.\(role.rawValue)", verdict: left > warning ? .pass : .warn,
                    evidence: "valid for \(CertificateExpiryWarning.span(left))", remedy: left > warning ? "" : remedy)
            }
    }
}
