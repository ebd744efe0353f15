// `covey ca`: shows the cluster's authorities, and the hosts that issue certificates for them.

import AgentAPI
import CLI
import Certificates
import Crypto
import Operations
import Planner
import Protobuf

extension Subcommand {
    static let listCAs = Subcommand.onFleet(
        Command(
            "ls", CommonOptions.inventory, "list the cluster's CAs and the hosts that hold intermediate CAs",
            options: CommonOptions.standard)
    ) { command, fleet in
        let seen = await fleet.agents.observe(fleet.inventory.hosts.map(\.name), fleet.cluster)
        let caSet = command.caRows(fleet, seen)
        if command.values.asJSON { TerminalOutput.json(["cas": caSet.json]) } else { TerminalOutput.data(caSet.text) }
        return 0
    }

    static let distributeCAs = Subcommand.onFleet(
        Command(
            "distribute", CommonOptions.inventory,
            "install intermediate CAs on the hosts that the inventory names, and remove them from other hosts",
            description: """
                Each host generates its own key, and the root CA signs it. The root CA keys never leave this machine.
                Every `covey apply` that changes something also does this.
                """, options: CommonOptions.standard)
    ) { _, fleet throws(OperationError) in
        guard fleet.identity.caSet != nil else { throw OperatorCertificateGrant.missingCAKeysFailure }
        let distribution = CADistribution()
        try await fleet.run(distribution)
        return distribution.isComplete ? 0 : 1
    }
}

extension FleetCommand {
    func caRows(_ fleet: Fleet, _ seen: [String: AgentPB.ObserveResponse]) -> TableOutput {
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
        for role in IntermediateCAKind.allCases {
            let files = CARole(rawValue: role.rawValue)?.settings(inventory).files
            if let own = fleet.identity.caSet?.localCA(role) {
                add(own.certificate, files.map { "external, \($0.key)" } ?? "on this machine")
            } else {
                // The command reported unreadable files when it began.
                for trusted in (try? Certificate.chain(pem: fleet.identity.caSet?.bundle(role) ?? [])) ?? [] {
                    add(trusted, "not on this machine")
                }
            }
            for host in inventory.hosts {
                let held = seen[host.name]?.intermediates.first { $0.name == role.rawValue }
                let isHolder = role.issuerHosts(inventory).contains(host.name)
                if let held {
                    add(
                        host.name, role.rawValue, held.notAfter,
                        isHolder
                            ? fleet.intermediateCAs.isCurrent(held, role) ? "on \(host.name)" : "on \(host.name), signed by another CA"
                            : "on \(host.name), which should not have it")
                } else if isHolder {
                    let why = seen[host.name] == nil ? "agent unreachable" : "run: covey ca distribute"
                    add(host.name, role.rawValue, nil, "missing, \(why)")
                }
            }
        }
        return list
    }
}
