// `covey certs rotate-ca` and `covey certs clients`: replace an authority, and show which clients still need the old one.
// `AuthorityRotation` does the work.

import CLI
import Inventory
import JSON
import Operations
import Planner

extension Verb {
    static let rotateAuthority = Verb.onFleet(
        Command(
            "rotate-ca", "peer|client|agent", "replace the authority that certifies members, clients or agents",
            description: """
                Works in three stages: everybody trusts both authorities, then every certificate is issued by the new one, then the old
                one is no longer trusted. No server is restarted. If the command is interrupted, run it again: it sees how far it got.
                The last stage waits for clients outside the cluster that still use certificates of the old authority. The command then
                ends with exit code 4 and their names (see also: covey certs clients). Run it again when they have new certificates.
                """,
            options: Options.usual + [
                Option(
                    "quiet", .duration, default: "24h0m0s",
                    "The old authority is distrusted when no client has used a certificate of it for this long."),
                Option("waive", .list, "Clients, by name or address, that may be cut off if they still use the old authority. Recorded."),
                Option(
                    "compromised", .bool,
                    "The old key may have been stolen: wait for no client, and never let the old authority vouch for the new one."),
            ])
    ) { command, fleet throws(FleetFailure) in
        guard let role = command.words.first.flatMap({ HeldAuthority(rawValue: $0) }), command.words.count == 1 else {
            throw FleetFailure(code: 2, text: "name an authority: peer, client or agent")
        }
        return try await command.rotate(role, fleet)
    }

    static let listClients = Verb.onFleet(
        Command(
            "clients", Options.inventory, "show which clients use certificates of which authority",
            description: "Exit codes: 0 if all members answer, 1 if one does not. For Prometheus: covey_client_certificates.",
            options: Options.usual + [
                Option("authority", .text, "Only clients with certificates of this authority, named as in `covey ca ls`.")
            ])
    ) { command, fleet in await command.listClients(fleet) }
}

extension FleetCommand {
    fileprivate func rotate(_ role: HeldAuthority, _ fleet: Fleet) async throws(FleetFailure) -> Int32 {
        guard fleet.identity.authorities != nil else { throw OperatorGrant.isElsewhere }
        if let settings = AuthorityRole(rawValue: role.rawValue)?.settings(inventory), settings.isNone {
            throw FleetFailure(
                code: 3, text: "spec.tls.\(role.rawValue)CA has mode none: there is no authority to replace. Nothing was changed.")
        }
        if let settings = AuthorityRole(rawValue: role.rawValue)?.settings(inventory), settings.files != nil || settings.leaves != nil {
            throw FleetFailure(
                code: 3,
                text:
                    "spec.tls.\(role.rawValue)CA has mode \(settings.leaves == nil ? "files" : "leaves"): that authority is not made here. "
                    + "Nothing was changed. Its owner puts the old and the new one into the bundle, then new certificates, then the new "
                    + "one alone")
        }
        let names = try fleet.shelf(role).names
        // A rotation that is under way is continued, and no other one begins after it.
        let from = names.former ?? names.current
        let wish = AuthorityRotation.Wish(
            role: role, from: from, quiet: values.duration("quiet") / GoDuration.second, waived: Set(values.list("waive")),
            isCompromised: values.bool("compromised"))
        let rotation = AuthorityRotation(wish)
        try await fleet.carryOut(rotation)
        let waiting = rotation.waiting
        guard !waiting.isEmpty else {
            Output.data("\(try fleet.shelf(role).names.current) has taken the place of \(from).\n")
            return 0
        }
        var list = Listing(["STILL NEEDS \(from.uppercased())", "ADDRESS", "SEEN"])
        for client in waiting { list.add([client.name, client.address, client.age == 0 ? "now" : "\(client.age) s ago"], nil) }
        Output.data(list.text)
        Output.error(
            "The whole cluster has new certificates. Both authorities are trusted until these clients have new ones, too. "
                + "Then, or to leave some behind with --waive: covey certs rotate-ca \(role.rawValue) -f \(file.path)\n")
        return 4
    }

    fileprivate func listClients(_ fleet: Fleet) async -> Int32 {
        let sights = await fleet.clientSights().sorted { $0.key < $1.key }
        var list = Listing(["MEMBER", "CLIENT", "ADDRESS", "AUTHORITY", "CERTIFICATE ENDS", "SEEN"])
        for (member, sight) in sights {
            guard let sight else {
                list.add([member, "(does not report its clients)", "-", "-", "-", "-"], nil)
                continue
            }
            for client in sight.clients {
                let authority = DistinguishedName.common(client.authority)
                guard values.text("authority").isEmpty || values.text("authority") == authority else { continue }
                list.add(
                    [
                        member, DistinguishedName.common(client.subject), client.address, authority, UTCTime.text(client.notAfter),
                        client.open > 0 ? "\(client.open) connected" : "\(sight.age(client)) s ago",
                    ],
                    [
                        "member": .string(member), "subject": .string(client.subject), "address": .string(client.address),
                        "authority": .string(client.authority), "issuer": .string(client.issuer), "notAfter": .number(client.notAfter),
                        "connections": .number(client.open), "last": .number(client.last),
                    ])
            }
        }
        let silent = sights.filter { $0.value == nil }.map(\.key)
        if values.asJSON {
            Output.json(["clients": list.json, "silent": .array(silent.map { .string($0) })])
        } else {
            Output.data(list.text)
        }
        return silent.isEmpty && !sights.isEmpty ? 0 : 1
    }
}
