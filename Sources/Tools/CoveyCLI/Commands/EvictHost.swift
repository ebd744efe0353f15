// `covey host evict`: removes a compromised host with `HostEviction`, and lists the secrets that Covey cannot rotate.

import Advice
import CLI
import IO
import Inventory
import Operations
import Rules

extension Subcommand {
    static let evictHost = Subcommand.onCluster(
        Command(
            "evict", "NAME", "remove a compromised host without its cooperation, and revoke its credentials",
            description: """
                The host is never contacted. Its certificates and intermediate CAs are revoked, its member is removed, and the other
                hosts are checked to reject its credentials. An open operation or a pause does not delay this. The name cannot be used
                again. Afterwards, a checklist shows what the host knew that Covey cannot rotate.
                """,
            options: CommonOptions.standard + [
                CommonOptions.yes,
                Option("rotate-cas", .bool, "Also rotate the peer and client CAs at once. Every client then needs a new certificate."),
            ])
    ) { command, session throws(OperationError) in try await command.evict(session) }
}

extension ClusterCommand {
    fileprivate func evict(_ session: OperatorSession) async throws(OperationError) -> Int32 {
        guard let name = words.first else { throw OperationError(.usage, text: "specify the host to evict") }
        let rotates = values.bool("rotate-cas")
        if rotates, session.identity.caSet == nil {
            throw OperationError(.refused, text: "--rotate-cas needs the CA keys. To evict \(name) from here, omit it")
        }
        let roles = [CARole.peer, .client].filter { rotates && CARotationProcedure.obstacle(CAKind($0), inventory) == nil }
        try await HostEviction.run(name, session.coordinator, precedesClientCARotation: roles.contains(.client))
        var rotated: [CARole] = []
        defer {
            TerminalOutput.data(EvictionChecklist(session).text(name, rotated: rotated, skipped: Array(roles.dropFirst(rotated.count))))
        }
        for role in roles {
            var rotation = try CARotationProcedure(CAKind(role), in: directory, quietPeriod: 0, waived: [], isCompromised: true)
            rotation.followsEviction = true
            try await session.coordinator.run(rotation)
            rotated.append(role)
        }
        return 0
    }
}

struct EvictionChecklist {
    private let session: OperatorSession
    private var file: String { session.coordinator.file }

    init(_ session: OperatorSession) { self.session = session }

    /// Prints nothing unless the operation that has just been resumed is an eviction.
    func printAfterResume() {
        guard let operation = session.reader.record?.operation, operation.kind == HostEviction.kind, let name = operation.arguments.first
        else { return }
        TerminalOutput.data(text(name, rotated: []))
        TerminalOutput.data("No CA was rotated. To do that: \(Remedy.evict(host: name).command(file: file)) --rotate-cas\n")
    }

    fileprivate func text(_ name: String, rotated: [CARole], skipped: [CARole] = []) -> String {
        let inventory = session.reader.record?.inventory.inventory ?? session.inventory
        var items = [
            "Data: \(name) could read and change every key. Rotate the secrets that the cluster stores, and check for changes.",
            "etcd users, roles and passwords: it could change them as root. Review them (etcdctl user list, etcdctl role list), and set "
                + "new passwords.",
            "The login file /etc/covey/backup/\(inventory.name).login, if the hosts have one: change that password on each of them.",
        ]
        if inventory.backup != nil {
            items.append(
                "Backup targets: replace their credentials on the other hosts, and take a new backup: "
                    + "\(Remedy.backUpNow.command(file: file)). "
                    + "The backups that \(name) has signed, even pinned ones, now need --accept-unsigned: "
                    + "\(Remedy.show(.backups).command(file: file))"
            )
        }
        for role in CARole.allCases {
            let settings = role.settings(inventory)
            if settings.isNone {
                items.append("The \(role.rawValue) ports have no TLS, so only a firewall can keep \(name) out.")
            } else if settings.externalDirectory != nil {
                items.append(
                    "The \(role.rawValue) certificates of \(name) are from an external CA, and still work. Revoke them there, "
                        + "and any credentials that \(name) has for an issuer.")
            } else if rotated.contains(role) {
                if role == .client {
                    items.append("Clients: the old CA is no longer trusted. Give each the new CA and a new certificate, and RESTART it.")
                }
            } else if skipped.contains(role) {
                items.append(
                    "The rotation of the \(role.rawValue) CA is not done: "
                        + "\(Remedy.rotateCA(role: role.rawValue, isCompromised: true).command(file: file))"
                )
            } else if role == .client {
                let action =
                    settings.files == nil ? "\(Remedy.rotateCA(role: "client").command(file: file))" : "replace the CA in spec.tls.clientCA"
                items.append(
                    "Clients that check no revocation list still accept \(name) as a server, under any IP address, its own name, "
                        + "localhost and its extra SANs. If clients connect to any of those, such as a shared load balancer name or a "
                        + "local proxy: \(action)")
            }
        }
        if !inventory.clientCA.isNone {
            items.append(
                "If other clusters share the client CA, \(name) keeps its access through their intermediate CAs. Evict it from each, and "
                    + "rotate the shared CA in all of them.")
        }
        items.append("Store a new recovery kit, because earlier ones still trust \(name): \(Remedy.exportRecoveryKit.command(file: file))")
        items.append(
            "Add a replacement under a new name: list it in \(file), then \(Remedy.enroll(host: "HOST").command(file: file)) and "
                + "\(Remedy.add(host: "HOST").command(file: file))"
        )
        return "\(name) was evicted. What Covey cannot do for you:\n" + items.map { "  [ ] \($0)\n" }.joined()
    }
}
