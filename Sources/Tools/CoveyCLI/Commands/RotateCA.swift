// `covey certs rotate-ca` and `covey certs clients`: replace a CA, and show which clients still need the old one.

import Advice
import CLI
import IO
import Inventory
import JSON
import Operations
import Primitives
import Rules

extension Subcommand {
    static let rotateCA = Subcommand.onCluster(
        Command(
            "rotate-ca", "peer|client|agent", "rotate the peer, client or agent CA",
            description: """
                Works in three stages: all hosts trust both CAs, every certificate is reissued by the new CA, and the old CA is
                removed from trust. Only members that run etcd are restarted. If it is interrupted, run `covey op resume`.
                The last stage waits for external clients that still use certificates from the old CA. The command then lists them
                and exits with code 4 (see `covey certs clients`). Run it again when they have new certificates.
                """,
            options: CommonOptions.standard + CommonOptions.overrides + [
                CommonOptions.yes,
                Option(
                    "quiet-period", .duration, default: "24h0m0s",
                    "Remove the old CA from trust only after no client has used its certificates for this long."),
                Option(
                    "waive", .list,
                    "Clients, by name or address, that may lose access if they still use the old CA. Recorded in the audit log."),
                Option(
                    "compromised", .bool,
                    "The old key may have been stolen: do not wait for clients, and do not cross-sign the new CA with the old one. "
                        + "Existing kits, other full operators and the current backup keys do not get the new one."),
                CommonOptions.keepBackupKeys,
            ]),
        unusedOptions: [.requires("compromised", "keep-backup-keys")]
    ) { command, session throws(OperationError) in
        guard let role = command.words.first.flatMap({ CAKind(rawValue: $0) }), command.words.count == 1 else {
            throw OperationError(.usage, text: "specify a CA: peer, client or agent")
        }
        return try await command.rotate(role, session)
    }

    static let listClients = Subcommand.onCluster(
        Command(
            "clients", CommonOptions.inventory, "show which clients use certificates from which CA",
            description: "Exit codes: 0 all members responded, 1 at least one did not. For Prometheus: covey_client_certificates.",
            options: CommonOptions.standard + [
                Option("ca", .text, "Only clients with certificates from this CA, named as in `covey certs cas`.")
            ])
    ) { command, session throws(OperationError) in
        try await ClientListing(wantedCA: command.values.text("ca")).show(session, asJSON: command.values.asJSON)
    }
}

extension ClusterCommand {
    fileprivate func rotate(_ role: CAKind, _ session: OperatorSession) async throws(OperationError) -> Int32 {
        guard session.identity.caSet != nil else { throw OperatorCertificateGrant.missingCAKeysFailure }
        if let obstacle = CARotationProcedure.obstacle(role, inventory) { throw OperationError(.refused, text: obstacle) }
        let view = await session.reader.observe(.full)
        let before = try CARotationProcedure.store(role, in: directory).names
        try session.coordinator.retireReplacedCAs(view.record?.content)
        if before.previous != nil, !flag("compromised"), try CARotationProcedure.store(role, in: directory).names.previous == nil {
            TerminalOutput.data("Another operator has finished this rotation. To begin a new one, run the command again.\n")
            return 0
        }
        var rotation = try CARotationProcedure(
            role, in: directory, quietPeriod: values.duration("quiet-period") / GoDuration.second, waived: Set(values.list("waive")),
            isCompromised: values.bool("compromised"))
        if role != .agent, !flag("compromised"), before.previous == nil, try !UndoneRotation.find(in: directory, view).isEmpty {
            rotation.from = "what the rollback had brought back"
        }
        if flag("compromised"), role == .agent { rotation.losses = [.agentCA] }
        rotation.overrides = try overrides()
        rotation.areBackupKeysSafe = flag("keep-backup-keys")
        try await session.coordinator.run(rotation, view: view)
        let names = try CARotationProcedure.store(role, in: directory).names
        guard names.previous != nil else {
            TerminalOutput.data("\(names.current) has replaced \(rotation.from).\n")
            if role == .client {
                TerminalOutput.error(
                    "Clients that still have the old CA trust it, and can connect only until it expires. Give them "
                        + "\(directory.client)/ca.crt, and restart them.\n")
            }
            if role == .client, flag("compromised") {
                TerminalOutput.error("RESTART the applications once they have the new files, also those with connectors.\n")
            }
            if flag("compromised"), !flag("keep-backup-keys"), inventory.backup?.caRecipients.isEmpty == false {
                TerminalOutput.error("The backup keys could decrypt the old CA. After the last rotation, replace them in spec.backup.\n")
            }
            if flag("compromised") {
                let request = Remedy.requestGrant(name: "NAME").command(file: Remedy.defaultFile)
                TerminalOutput.error("Any other full operators lack the new CA, and need new grants with --full: \(request)\n")
            }
            let kits = flag("compromised") ? "lack the new CA" : "get the new CA only from a host or a backup target"
            TerminalOutput.error(
                "Earlier recovery kits \(kits). Store a new one: \(Remedy.exportRecoveryKit.command(file: file.path))\n")
            if inventory.backup != nil { TerminalOutput.error("Add it to the backups: \(Remedy.backUpNow)\n") }
            return 0
        }
        TerminalOutput.error(
            "All hosts have new certificates. Both CAs stay trusted until these clients have new ones too. Then run again "
                + "(use --waive to skip clients): \(Remedy.rotateCA(role: role.rawValue).command(file: file.path))\n")
        if role == .agent { TerminalOutput.error("These operators cannot verify new cluster records until they have new grants.\n") }
        return 4
    }
}

private struct ClientListing {
    /// Empty for the clients of all CAs.
    let wantedCA: String

    func show(_ session: OperatorSession, asJSON: Bool) async throws(OperationError) -> Int32 {
        let view = await session.reader.observe(.hosts)
        let members = try session.coordinator.checking { try view.activeMembership() }.members.map(\.name)
        let usages = await session.agents.clientCertificateUsage(of: members)
        var list = TableOutput(["MEMBER", "CLIENT", "ADDRESS", "CA", "EXPIRES", "LAST SEEN"])
        for (member, usage) in usages {
            guard let usage else {
                list.add([member, "(does not report its clients)", "-", "-", "-", "-"], nil)
                continue
            }
            for client in usage.clients {
                let ca = DistinguishedName.common(client.ca)
                guard wantedCA.isEmpty || wantedCA == ca else { continue }
                list.add(
                    [
                        member, DistinguishedName.common(client.subject) + (client.isProbe ? " (Covey's check)" : ""), client.address, ca,
                        UTCTime.text(client.notAfter),
                        client.open > 0 ? "\(client.open) connected" : "\(usage.age(client)) s ago",
                    ],
                    [
                        "member": .string(member), "subject": .string(client.subject), "address": .string(client.address),
                        "ca": .string(client.ca), "issuer": .string(client.issuer), "notAfter": .number(client.notAfter),
                        "connections": .number(client.open), "last": .number(client.last),
                    ])
            }
        }
        let unreachable = usages.filter { $0.usage == nil }.map(\.member)
        if asJSON {
            TerminalOutput.json(["clients": list.json, "unreachable": .array(unreachable.map { .string($0) })])
        } else {
            TerminalOutput.data(list.text)
        }
        return unreachable.isEmpty && !usages.isEmpty ? 0 : 1
    }
}
