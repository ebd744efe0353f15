// `covey certs cas` and `covey certs distribute-cas`: list the cluster's CAs, and give the hosts their intermediate CAs.

import Advice
import AgentProtocol
import CLI
import Crypto
import IO
import Inventory
import JSON
import Operations
import Protobuf
import Rules

extension Subcommand {
    static let listCAs = Subcommand.onCluster(
        Command(
            "cas", CommonOptions.inventory, "list the cluster's CAs and the hosts that hold intermediate CAs",
            options: CommonOptions.standard)
    ) { command, session in
        let caSet = CAListing(inventory: command.inventory).table(session, await session.reader.observe(.hosts))
        if command.values.asJSON { TerminalOutput.json(["cas": caSet.json]) } else { TerminalOutput.data(caSet.text) }
        return 0
    }

    static let distributeCAs = Subcommand.onCluster(
        Command(
            "distribute-cas", CommonOptions.inventory,
            "install intermediate CAs on all hosts of the inventory, including the spares",
            description: """
                Each host generates its own key, and the root CA signs it. The root CA keys never leave this machine.
                `covey apply` does this for the members. With it, agents can also bootstrap the cluster and add members unattended.
                """, options: CommonOptions.standard)
    ) { command, session throws(OperationError) in
        guard session.identity.caSet != nil else { throw OperatorCertificateGrant.missingCAKeysFailure }
        // With external CAs there is nothing to issue, but an unattended bootstrap still needs the first record.
        guard command.inventory.renewsOnHosts, !CARole.inUse(command.inventory).isEmpty else {
            throw OperationError(
                .refused,
                text: "hosts hold intermediate CAs only with spec.tls.renewal: hosts, and a CA that Covey manages.")
        }
        try await session.coordinator.run(CADistribution())
        if let record = session.reader.record {
            for host in Set(record.content.certificatesOfHosts(absentFrom: record.inventory.inventory).map(\.owner)).sorted() {
                session.console.log(host, "! is not in the inventory in effect; applying a file without it revokes its CAs")
            }
        }
        return 0
    }
}

struct CAListing {
    let inventory: Inventory

    func table(_ session: OperatorSession, _ view: ClusterView) -> TableOutput {
        var list = TableOutput(["CERTIFICATE AUTHORITY", "EXPIRES", "RESIDUAL TIME", "KEY"])
        func add(_ certificate: Certificate, _ place: String) {
            let end = certificate.notAfter
            list.add(
                [certificate.commonName, UTCTime.text(end), CertificateTimeFormat.left(end), place],
                ["ca": .string(certificate.commonName), "notAfter": .number(end), "key": .string(place)])
        }
        func add(_ host: String, _ role: String, _ end: Int64?, _ place: String) {
            list.add(
                ["  intermediate \(role) CA on \(host)", end.map(UTCTime.text) ?? "-", end.map(CertificateTimeFormat.left) ?? "-", place],
                ["host": .string(host), "role": .string(role), "notAfter": end.map { .number($0) } ?? .null, "key": .string(place)])
        }
        for role in CAKind.allCases {
            let files = CARole(rawValue: role.rawValue)?.settings(inventory).files
            if let own = session.identity.caSet?.localCA(role) {
                add(own.certificate, files.map { "external, \($0.key)" } ?? "on this machine")
            } else {
                // The command reported unreadable files when it began.
                for trusted in (try? Certificate.chain(pem: session.identity.caSet?.bundle(role) ?? [])) ?? [] {
                    add(trusted, "not on this machine")
                }
            }
            guard let role = CARole(rawValue: role.rawValue) else { continue }
            let isExpected = inventory.renewsOnHosts && CARole.issuedByCovey(inventory).contains(role)
            for host in session.agents.hosts {
                if let held = view.agents[host]?.intermediates.first(where: { $0.name == role.rawValue }) {
                    let problem = held.problem.isEmpty ? "from other CAs than this machine's" : held.problem
                    let note = !isExpected ? ", which should not have it" : session.isCurrent(held, role) ? "" : ", \(problem)"
                    add(host, role.rawValue, held.notAfter, "on \(host)\(note)")
                } else if isExpected, view.ledger?.member(named: host) != nil {
                    add(
                        host, role.rawValue, nil,
                        "missing, \(view.agents[host] == nil ? "agent unreachable" : "run: \(Remedy.distributeCAs)")")
                }
            }
        }
        return list
    }
}
