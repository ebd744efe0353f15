// `covey certs ls`: lists certificates with their remaining validity and who renews them, in the columns of `kubeadm certs
// check-expiration`.

import CLI
import Certificates
import Crypto
import JSON
import Linux
import Operations
import Planner
import Primitives
import Protobuf

extension Subcommand {
    static let listCertificates = Subcommand.onFleet(
        Command("ls", CommonOptions.inventory, "list certificates and their expiry dates", options: CommonOptions.standard)
    ) { command, fleet in await command.certificates(fleet) }
}

enum CertificateTimeFormat {
    static var now: Int64 { Int64(Clock.wall() / 1_000_000_000) }

    static func left(_ end: Int64) -> String {
        end > now ? CertificateExpiryWarning.span(end - now) : "EXPIRED"
    }

    /// The common name alone: `main peer CA` for `O=main,CN=main peer CA`.
    static func commonName(_ subject: String) -> String {
        let part = subject.split(separator: ",").first { $0.hasPrefix("CN=") }
        return part.map { String($0.dropFirst(3)) } ?? subject
    }
}

extension FleetCommand {
    fileprivate func certificates(_ fleet: Fleet) async -> Int32 {
        let seen = await fleet.agents.observe(inventory.hosts.map(\.name), inventory.name)
        let ended = await fleet.agents.expiredAgentCertificates(inventory.hosts.map(\.name).filter { seen[$0] == nil })
        let members = Fleet.Observation(agents: seen, members: [:]).ledger?.members.map(\.name) ?? []
        var rows = [["HOST", "CERTIFICATE", "EXPIRES", "RESIDUAL TIME", "CERTIFICATE AUTHORITY", "SERIAL", "RENEWAL"]]
        var problems: [String] = []
        for host in inventory.hosts {
            guard let agent = seen[host.name] else {
                let end = ended[host.name]
                rows.append([
                    host.name, end == nil ? "(agent unreachable)" : AgentIdentity.name, end.map(UTCTime.text) ?? "-",
                    end.map(CertificateTimeFormat.left) ?? "-", "-", "-", "-",
                ])
                if let end { problems.append("\(host.name): \(AgentIdentity.expiredMessage(host.name, end))") }
                continue
            }
            for leaf in agent.certificates {
                rows.append([
                    host.name, leaf.name, UTCTime.text(leaf.notAfter), CertificateTimeFormat.left(leaf.notAfter),
                    CertificateTimeFormat.commonName(leaf.issuer), String(leaf.serial.prefix(16)),
                    externalDirectory(leaf).map { "external, in \($0)" } ?? (agent.renewal.isEmpty ? "-" : agent.renewal),
                ])
                // A host that is no longer a member should have no valid certificates.
                guard !leaf.problem.isEmpty, members.contains(host.name) else { continue }
                let remedy =
                    externalDirectory(leaf).map { CertificateExpiryWarning.remedy(leaf.name, $0, host.name) }
                    ?? "repair: covey certs repair"
                problems.append("\(host.name): \(leaf.name) \(leaf.problem); \(remedy)")
            }
            if agent.certificates.contains(where: \.isExternal), agent.isRenewalFailing {
                problems.append("\(host.name): the externally issued certificates were rejected; renewal \(agent.renewal)")
            }
            if let own = agent.agentCertificate {
                rows.append([
                    host.name, own.name, UTCTime.text(own.notAfter), CertificateTimeFormat.left(own.notAfter),
                    CertificateTimeFormat.commonName(own.issuer),
                    String(own.serial.prefix(16)), agent.agentRenewal,
                ])
                if !own.problem.isEmpty {
                    problems.append("\(host.name): agent certificate \(own.problem); \(AgentIdentity.reenrollAdvice(host.name))")
                }
            }
        }
        for own in operatorCertificates(fleet) {
            rows.append([
                "operator", own.name, UTCTime.text(own.leaf.notAfter), CertificateTimeFormat.left(own.leaf.notAfter),
                CertificateTimeFormat.commonName(own.leaf.issuer),
                String(Hexadecimal.encode(own.leaf.serial).prefix(16)),
                fleet.identity.caSet == nil ? OperatorCertificateGrant.renewalAdvice : "automatically, after two thirds of its lifetime",
            ])
        }
        let caSet = caRows(fleet, seen)
        if values.asJSON {
            TerminalOutput.json([
                "certificates": .array(certificateFacts(seen)), "cas": caSet.json,
                "revoked": revokedFacts(fleet, seen),
                "problems": .array(problems.map { .string($0) }),
            ])
            return 0
        }
        TerminalOutput.data(TextTable.text(rows) + "\n" + caSet.text + revokedRows(fleet, seen))
        for problem in problems { TerminalOutput.data("\(problem)\n") }
        if let open = inventory.unencryptedTrafficWarning {
            TerminalOutput.data("No certificates are listed for traffic without TLS: \(open)\n")
        }
        return 0
    }

    /// The certificates of members and of their agents.
    private func certificateFacts(_ seen: [String: AgentPB.ObserveResponse]) -> [JSONValue] {
        seen.sorted { $0.key < $1.key }.flatMap { host, agent in
            (agent.certificates + (agent.agentCertificate.map { [$0] } ?? [])).map { leaf in
                .object([
                    .init("host", .string(host)), .init("certificate", .string(leaf.name)), .init("serial", .string(leaf.serial)),
                    .init("issuer", .string(leaf.issuer)), .init("notBefore", .number(leaf.notBefore)),
                    .init("notAfter", .number(leaf.notAfter)), .init("due", .number(leaf.due)), .init("problem", .string(leaf.problem)),
                    .init("renewal", .string(leaf.name == AgentIdentity.name ? agent.agentRenewal : agent.renewal)),
                ])
            }
        }
    }

    /// The folder into which others put the certificate; nil when it is issued here.
    func externalDirectory(_ leaf: AgentPB.CertificateState) -> String? {
        leaf.isExternal ? CertificateKind(rawValue: leaf.name).flatMap { ExternalCertificate.directory($0, inventory) } : nil
    }

    func operatorCertificates(_ fleet: Fleet) -> [(name: String, leaf: Certificate)] {
        let (agents, members) = (fleet.identity.toAgents, fleet.identity.toMembers)
        return [("agent", agents.certificate), ("client", members.certificate)].compactMap { name, path in
            // Unreadable certificates were replaced when this command began.
            (try? Certificate.load(path).first).map { (name, $0) }
        }
    }
}
