// `covey ca`: shows the cluster's authorities, and the hosts that issue certificates for them.

import CLI
import Crypto
import Operations
import Planner
import Protobuf

extension Verb {
    static let listAuthorities = Verb.onFleet(
        Command("ls", Options.inventory, "show the cluster's authorities, and the hosts that issue in their name", options: Options.usual)
    ) { command, fleet in
        let seen = await fleet.agents.observe(fleet.inventory.hosts.map(\.name), fleet.cluster)
        let authorities = command.authorityRows(fleet, seen)
        if command.values.asJSON { Output.json(["authorities": authorities.json]) } else { Output.data(authorities.text) }
        return 0
    }

    static let distributeAuthorities = Verb.onFleet(
        Command(
            "distribute", Options.inventory,
            "give an issuing authority to each holder that the inventory names, and take it from others",
            description: """
                Each holder makes its own key, and the operator's authority certifies it. The authorities' own keys never leave this
                machine. Every `covey apply` that changes something does this, too.
                """, options: Options.usual)
    ) { _, fleet throws(FleetFailure) in
        guard fleet.identity.authorities != nil else { throw OperatorGrant.isElsewhere }
        let distribution = AuthorityDistribution()
        try await fleet.carryOut(distribution)
        return distribution.isComplete ? 0 : 1
    }
}

extension FleetCommand {
    func authorityRows(_ fleet: Fleet, _ seen: [String: AgentPB.ObserveResponse]) -> Listing {
        var list = Listing(["CERTIFICATE AUTHORITY", "EXPIRES", "RESIDUAL TIME", "KEY"])
        func add(_ certificate: Certificate, _ place: String) {
            let end = certificate.notAfter
            list.add(
                [certificate.commonName, UTCTime.text(end), CertificateTime.left(end), place],
                ["authority": .string(certificate.commonName), "notAfter": .number(end), "key": .string(place)])
        }
        func add(_ host: String, _ role: String, _ end: Int64?, _ place: String) {
            list.add(
                ["  issued by \(host) for \(role)s", end.map(UTCTime.text) ?? "-", end.map(CertificateTime.left) ?? "-", place],
                ["holder": .string(host), "role": .string(role), "notAfter": end.map { .number($0) } ?? .null, "key": .string(place)])
        }
        for role in HeldAuthority.allCases {
            let files = AuthorityRole(rawValue: role.rawValue)?.settings(inventory).files
            if let own = fleet.identity.authorities?.own(role) {
                add(own.certificate, files.map { "external, \($0.key)" } ?? "the operator's")
            } else {
                // The command reported unreadable files when it began.
                for trusted in (try? Certificate.chain(pem: fleet.identity.authorities?.bundle(role) ?? [])) ?? [] {
                    add(trusted, "not here")
                }
            }
            for host in inventory.hosts {
                let held = seen[host.name]?.authorities.first { $0.name == role.rawValue }
                let isHolder = role.holders(inventory).contains(host.name)
                if let held {
                    add(
                        host.name, role.rawValue, held.notAfter,
                        isHolder
                            ? fleet.holders.isGood(held, role) ? "on \(host.name)" : "on \(host.name), of another authority"
                            : "on \(host.name), which is not a holder")
                } else if isHolder {
                    let why = seen[host.name] == nil ? "its agent does not answer" : "run: covey ca distribute"
                    add(host.name, role.rawValue, nil, "missing, \(why)")
                }
            }
        }
        return list
    }
}
