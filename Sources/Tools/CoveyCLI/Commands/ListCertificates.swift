// `covey certs ls`: lists certificates with their remaining validity and who renews them, in the columns of `kubeadm certs
// check-expiration`.

import AgentProtocol
import CLI
import Certificates
import ClusterIO
import Crypto
import Inventory
import JSON
import Linux
import Operations
import Planner
import Primitives
import Protobuf

extension Subcommand {
    static let listCertificates = Subcommand.onCluster(
        Command("ls", CommonOptions.inventory, "list certificates and their expiry dates", options: CommonOptions.standard)
    ) { command, session in await command.certificates(session) }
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

extension ClusterCommand {
    private static let agentRenewal = "with its CA"

    fileprivate func certificates(_ session: OperatorSession) async -> Int32 {
        let view = await session.reader.observe(.hosts)
        let (seen, members) = (view.agents, view.ledger?.members.map(\.name) ?? [])
        var rows = [["HOST", "CERTIFICATE", "EXPIRES", "RESIDUAL TIME", "CERTIFICATE AUTHORITY", "SERIAL", "RENEWAL"]]
        var problems: [String] = []
        for host in session.agents.hosts {
            guard let agent = seen[host] else {
                rows.append([host, "(agent unreachable)", "-", "-", "-", "-", "-"])
                continue
            }
            for leaf in agent.certificates {
                rows.append([
                    host, leaf.name, UTCTime.text(leaf.notAfter), CertificateTimeFormat.left(leaf.notAfter),
                    CertificateTimeFormat.commonName(leaf.issuer), String(leaf.serial.prefix(16)),
                    externalDirectory(leaf).map { "external, in \($0)" } ?? (agent.renewal.isEmpty ? "-" : agent.renewal),
                ])
                // A host that is no longer a member should have no valid certificates.
                guard !leaf.problem.isEmpty, members.contains(host) else { continue }
                let remedy =
                    externalDirectory(leaf).map { CertificateExpiryWarning.remedy(leaf.name, $0, host) }
                    ?? "repair: covey certs repair"
                problems.append("\(host): \(leaf.name) \(leaf.problem); \(remedy)")
            }
            if agent.certificates.contains(where: \.isExternal), agent.isRenewalFailing {
                problems.append("\(host): the externally issued certificates were rejected; renewal \(agent.renewal)")
            }
            if let own = agent.agentCertificate {
                rows.append([
                    host, own.name, UTCTime.text(own.notAfter), CertificateTimeFormat.left(own.notAfter),
                    CertificateTimeFormat.commonName(own.issuer),
                    String(own.serial.prefix(16)), Self.agentRenewal,
                ])
                if !own.problem.isEmpty {
                    problems.append("\(host): agent certificate \(own.problem); \(Remedy.enroll(host: host).command(file: file.path))")
                }
            }
        }
        for own in operatorCertificates(session) {
            rows.append([
                "operator", own.name, UTCTime.text(own.leaf.notAfter), CertificateTimeFormat.left(own.leaf.notAfter),
                CertificateTimeFormat.commonName(own.leaf.issuer),
                String(Hexadecimal.encode(own.leaf.serial).prefix(16)),
                session.identity.caSet == nil ? OperatorCertificateGrant.renewalAdvice : "automatically, after two thirds of its lifetime",
            ])
        }
        let applications = (view.record?.issued ?? []).filter { $0.owner.hasPrefix(Self.applicationPrefix) }
        rows += applications.map {
            [
                "application", String($0.owner.dropFirst(Self.applicationPrefix.count)), UTCTime.text($0.notAfter),
                CertificateTimeFormat.left($0.notAfter), "-", String($0.serial.prefix(16)), "manual",
            ]
        }
        let revoked = view.record?.revoked ?? []
        let caSet = caRows(session, view)
        if values.asJSON {
            TerminalOutput.json([
                "certificates": .array(certificateFacts(seen)), "cas": caSet.json,
                "applications": revokedFacts(applications), "revoked": revokedFacts(revoked),
                "problems": .array(problems.map { .string($0) }),
            ])
            return 0
        }
        TerminalOutput.data(TextTable.text(rows) + "\n" + caSet.text + revokedRows(revoked))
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
                    .init("renewal", .string(leaf.name == AgentIdentity.name ? Self.agentRenewal : agent.renewal)),
                ])
            }
        }
    }

    /// The directory of an externally issued certificate; nil if Covey issues it.
    func externalDirectory(_ leaf: AgentPB.CertificateState) -> String? {
        leaf.isExternal ? CertificateKind(rawValue: leaf.name).flatMap { ExternalCertificate.directory($0, inventory) } : nil
    }

    func operatorCertificates(_ session: OperatorSession) -> [(name: String, leaf: Certificate)] {
        let (agents, members) = (session.identity.toAgents, session.identity.toMembers)
        return [("agent", agents.certificate), ("client", members.certificate)].compactMap { name, path in
            // The session has checked the files. There is no client certificate without TLS, or if the client CA has no key.
            (try? Certificate.load(path).first).map { (name, $0) }
        }
    }
}
