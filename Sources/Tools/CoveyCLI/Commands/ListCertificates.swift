// `covey certs ls`: lists certificates with their remaining validity and who renews them, in the columns of `kubeadm certs
// check-expiration`.

import Advice
import AgentProtocol
import CLI
import Crypto
import IO
import Inventory
import JSON
import Linux
import Operations
import Primitives
import Protobuf
import Rules

extension Subcommand {
    static let listCertificates = Subcommand.onCluster(
        Command("ls", CommonOptions.inventory, "list certificates and their expiry dates", options: CommonOptions.standard)
    ) { command, session in await CertificateListing(file: command.file).show(session, asJSON: command.values.asJSON) }
}

enum CertificateTimeFormat {
    static var now: Int64 { Int64(Clock.wall() / 1_000_000_000) }

    static func left(_ end: Int64) -> String {
        end > now ? CertificateExpiry.span(end - now) : "EXPIRED"
    }

    /// The common name alone: `main peer CA` for `O=main,CN=main peer CA`.
    static func commonName(_ subject: String) -> String {
        let part = subject.split(separator: ",").first { $0.hasPrefix("CN=") }
        return part.map { String($0.dropFirst(3)) } ?? subject
    }
}

private struct CertificateListing {
    let file: InventoryFile
    private var inventory: Inventory { file.inventory }

    private static let agentRenewal = "with its CA"

    func show(_ session: OperatorSession, asJSON: Bool) async -> Int32 {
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
                    leaf.externalDirectory(inventory).map { "external, in \($0)" } ?? (agent.renewal.isEmpty ? "-" : agent.renewal),
                ])
                // A host that is no longer a member should have no valid certificates.
                guard !leaf.problem.isEmpty, members.contains(host) else { continue }
                let remedy =
                    leaf.externalDirectory(inventory).map { CertificateExpiry.externalRemedy(leaf.name, $0, host) }
                    ?? "repair: \(Remedy.repairCertificates(host: nil))"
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
        for own in session.identity.certificates {
            rows.append([
                "operator", own.name, UTCTime.text(own.leaf.notAfter), CertificateTimeFormat.left(own.leaf.notAfter),
                CertificateTimeFormat.commonName(own.leaf.issuer),
                String(Hexadecimal.encode(own.leaf.serial).prefix(16)),
                session.identity.caSet == nil ? OperatorCertificateGrant.renewalAdvice : "automatically, after two thirds of its lifetime",
            ])
        }
        let credentials = view.record?.content.credentials ?? []
        let applications = credentials.filter { one in
            one.notAfter > session.runtime.now
                || !credentials.contains { $0.owner == one.owner && $0.connector == one.connector && $0.notAfter > one.notAfter }
        }
        rows += applications.map {
            [
                "application", String($0.owner.dropFirst(AgentPB.IssuedCertificate.applicationPrefix.count)), UTCTime.text($0.notAfter),
                CertificateTimeFormat.left($0.notAfter), "-", String($0.serial.prefix(16)),
                $0.connector.isEmpty ? "manual" : "through its connector, by \(Remedy.apply)",
            ]
        }
        let revoked = view.record?.revoked ?? []
        let caSet = CAListing(inventory: inventory).table(session, view)
        if asJSON {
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

    /// The revoked certificates, shown below the list; empty when there are none.
    private func revokedRows(_ all: [AgentPB.IssuedCertificate]) -> String {
        guard !all.isEmpty else { return "" }
        var rows = [["REVOKED CERTIFICATE OF", "FOR", "SERIAL", "REVOKED", "EXPIRES"]]
        for one in all.sorted(by: { ($0.revoked, $0.owner, $0.serial) < ($1.revoked, $1.owner, $1.serial) }) {
            rows.append([
                one.owner, one.ca + "s", String(one.serial.prefix(16)), UTCTime.text(one.revoked), UTCTime.text(one.notAfter),
            ])
        }
        return "\n" + TextTable.text(rows)
    }

    private func revokedFacts(_ all: [AgentPB.IssuedCertificate]) -> JSONValue {
        .array(
            all.sorted { ($0.revoked, $0.serial) < ($1.revoked, $1.serial) }.map { one in
                .object([
                    .init("owner", .string(one.owner)), .init("ca", .string(one.ca)), .init("serial", .string(one.serial)),
                    .init("revoked", .number(one.revoked)), .init("notAfter", .number(one.notAfter)),
                ])
            })
    }
}

extension CallerIdentity {
    var certificates: [(name: String, leaf: Certificate)] {
        [("agent", toAgents.certificate), ("client", toMembers.certificate)].compactMap { name, path in
            // The session has checked the files. There is no client certificate without TLS, or if the client CA has no key.
            (try? Certificate.load(path).first).map { (name, $0) }
        }
    }
}
