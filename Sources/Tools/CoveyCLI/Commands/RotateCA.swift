// `covey certs rotate-ca` and `covey certs clients`: replace an authority, and show which clients still need the old one.
// `CARotationProcedure` does the work.

import AgentAPI
import CLI
import Certificates
import Inventory
import JSON
import Operations
import Planner

extension Subcommand {
    static let rotateCA = Subcommand.onFleet(
        Command(
            "rotate-ca", "peer|client|agent", "rotate the peer, client or agent CA",
            description: """
                Works in three stages: all hosts trust both CAs, every certificate is reissued by the new CA, and the old CA is
                removed from trust. No server is restarted. If the command is interrupted, run it again to resume.
                The last stage waits for external clients that still use certificates from the old CA. The command then lists them
                and exits with code 4 (see also: covey certs clients). Run it again when they have new certificates.
                """,
            options: CommonOptions.standard + [
                Option(
                    "quiet-period", .duration, default: "24h0m0s",
                    "Remove the old CA from trust only after no client has used its certificates for this long."),
                Option(
                    "waive", .list,
                    "Clients, by name or address, that may lose access if they still use the old CA. Recorded in the audit log."),
                Option(
                    "compromised", .bool,
                    "The old key may have been stolen: do not wait for clients, and do not cross-sign the new CA with the old one."),
            ])
    ) { command, fleet throws(OperationError) in
        guard let role = command.words.first.flatMap({ IntermediateCAKind(rawValue: $0) }), command.words.count == 1 else {
            throw OperationError(code: 2, text: "specify a CA: peer, client or agent")
        }
        return try await command.rotate(role, fleet)
    }

    static let listClients = Subcommand.onFleet(
        Command(
            "clients", CommonOptions.inventory, "show which clients use certificates from which CA",
            description: "Exit codes: 0 all members responded, 1 at least one did not. For Prometheus: covey_client_certificates.",
            options: CommonOptions.standard + [
                Option("ca", .text, "Only clients with certificates from this CA, named as in `covey ca ls`.")
            ])
    ) { command, fleet in await command.listClients(fleet) }
}

extension FleetCommand {
    fileprivate func rotate(_ role: IntermediateCAKind, _ fleet: Fleet) async throws(OperationError) -> Int32 {
        guard fleet.identity.caSet != nil else { throw OperatorCertificateGrant.missingCAKeysFailure }
        if let settings = CARole(rawValue: role.rawValue)?.settings(inventory), settings.isNone {
            throw OperationError(
                code: 3, text: "spec.tls.\(role.rawValue)CA has mode none: there is no CA to rotate. Nothing was changed.")
        }
        if let settings = CARole(rawValue: role.rawValue)?.settings(inventory), settings.files != nil || settings.externalDirectory != nil {
            throw OperationError(
                code: 3,
                text:
                    "spec.tls.\(role.rawValue)CA has mode \(settings.externalDirectory == nil ? "files" : "external"): this CA is managed "
                    + "externally. Nothing was changed. To rotate it, put both CAs into the bundle, reissue the certificates, "
                    + "then remove the old CA from the bundle")
        }
        let names = try fleet.caStore(role).names
        // A rotation that is under way is continued, and no other one begins after it.
        let from = names.previous ?? names.current
        let parameters = CARotationProcedure.Parameters(
            role: role, from: from, quiet: values.duration("quiet-period") / GoDuration.second, waived: Set(values.list("waive")),
            isCompromised: values.bool("compromised"))
        let rotation = CARotationProcedure(parameters)
        try await fleet.run(rotation)
        let waiting = rotation.waiting
        guard !waiting.isEmpty else {
            TerminalOutput.data("\(try fleet.caStore(role).names.current) has replaced \(from).\n")
            return 0
        }
        var list = TableOutput(["STILL NEEDS \(from.uppercased())", "ADDRESS", "SEEN"])
        for client in waiting { list.add([client.name, client.address, client.age == 0 ? "now" : "\(client.age) s ago"], nil) }
        TerminalOutput.data(list.text)
        TerminalOutput.error(
            "All hosts have new certificates. Both CAs stay trusted until these clients have new ones too. Then run again "
                + "(use --waive to skip clients): covey certs rotate-ca \(role.rawValue) -f \(file.path)\n")
        return 4
    }

    fileprivate func listClients(_ fleet: Fleet) async -> Int32 {
        let usages = await fleet.clientCertificateUsage().sorted { $0.key < $1.key }
        var list = TableOutput(["MEMBER", "CLIENT", "ADDRESS", "CA", "EXPIRES", "LAST SEEN"])
        for (member, usage) in usages {
            guard let usage else {
                list.add([member, "(does not report its clients)", "-", "-", "-", "-"], nil)
                continue
            }
            for client in usage.clients {
                let ca = DistinguishedName.common(client.ca)
                guard values.text("ca").isEmpty || values.text("ca") == ca else { continue }
                list.add(
                    [
                        member, DistinguishedName.common(client.subject), client.address, ca, UTCTime.text(client.notAfter),
                        client.open > 0 ? "\(client.open) connected" : "\(usage.age(client)) s ago",
                    ],
                    [
                        "member": .string(member), "subject": .string(client.subject), "address": .string(client.address),
                        "ca": .string(client.ca), "issuer": .string(client.issuer), "notAfter": .number(client.notAfter),
                        "connections": .number(client.open), "last": .number(client.last),
                    ])
            }
        }
        let unreachable = usages.filter { $0.value == nil }.map(\.key)
        if values.asJSON {
            TerminalOutput.json(["clients": list.json, "unreachable": .array(unreachable.map { .string($0) })])
        } else {
            TerminalOutput.data(list.text)
        }
        return unreachable.isEmpty && !usages.isEmpty ? 0 : 1
    }
}
