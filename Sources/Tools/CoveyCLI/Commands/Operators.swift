// `covey operator revoke`: ends a person's access, and rotates or names whatever else they could hold.

import Advice
import AgentProtocol
import CLI
import Crypto
import IO
import Inventory
import JSON
import Operations
import Primitives
import Protobuf
import Rules

extension Subcommand {
    static let revokeOperator = Subcommand.onCluster(
        Command(
            "revoke", "NAME", "end an operator's access, and list what else they could hold",
            description: """
                For a full operator, this also rotates the agent and peer CAs, and begins to rotate the client CA.
                Exit codes: 0 done, 1 a host or a cluster with the same client CA was not reached, or etcd could not be restarted,
                4 a CA that they have is still trusted.
                """,
            options: CommonOptions.standard + [
                CommonOptions.yes, Option("rotate-cas", .bool, "Rotate the CAs anyway, for somebody who could decrypt a kit or a backup."),
                CommonOptions.keepBackupKeys,
            ])
    ) { command, session throws(OperationError) in
        guard let name = command.words.first, command.words.count == 1 else {
            throw OperationError(.usage, text: "specify an operator; see: \(Remedy.show(.operators))")
        }
        guard name != ClusterCAs.grantedName(command.directory) ?? OperatorCertificateGrant.root else {
            throw OperationError(.usage, text: "\(name) is the operator on this machine, and cannot be revoked from here")
        }
        return try await Departure(name: name, command: command, session: session).run()
    }
}

private struct Departure {
    let name: String
    let command: ClusterCommand
    let session: OperatorSession
    private var file: String { command.file.path }
    private var inventory: Inventory { session.reader.record?.inventory.inventory ?? session.inventory }

    func run() async throws(OperationError) -> Int32 {
        let owners = try await CertificateOwners(session)
        let view = await session.reader.observe(.full)
        let unknown = "there is no operator called \(name): \(Remedy.show(.operators))"
        let theirs = try owners.certificates(of: OperatorCertificateGrant.owner(name), unknown: unknown, view)
        let exposed = Set((view.record?.exposedCAs ?? []).filter { $0.holder == name }.map(\.role))
        if exposed == [CAKind.client.rawValue], !command.flag("rotate-cas"), theirs.allSatisfy({ $0.revoked != 0 }) {
            let finish = Remedy.rotateCA(role: CAKind.client.rawValue).command(file: file)
            show(
                ["\(name) is revoked already, but has the old client CA. Give the applications new certificates, then: \(finish)"],
                hadCAs: true)
            return CommandFailure.exitCode(.stopped)
        }
        // Whatever revokes a full operator's certificate records which CAs they keep.
        let keepsCAs = !exposed.isEmpty || view.record?.formerHolders.contains { $0.holder == name } == true
        let hadCAs = command.flag("rotate-cas") || keepsCAs || theirs.contains { $0.isOfFullOperator && $0.revoked == 0 }
        if hadCAs {
            guard session.identity.caSet != nil else { throw OperatorCertificateGrant.missingCAKeysFailure }
            let impact = Impact(losses: try [.allCAs] + CARotationProcedure.lossesOfFormerCAs(session.coordinator, view))
            session.console.show(impact.text)
            try await session.console.confirm(impact)
            session.console.log("if this is interrupted, run it again, because it ends with a list of what else \(name) could hold")
        }
        if !hadCAs, name == OperatorCertificateGrant.root, theirs.allSatisfy({ $0.revoked != 0 }) {
            let again = Remedy.revokeOperator(name, rotatingCAs: true).command(file: file)
            TerminalOutput.data(
                "root is revoked already. But anyone who can decrypt a current recovery kit is root again. To end that: \(again)\n")
            return 0
        }
        let code = try await owners.revoke(theirs, of: name, exposing: hadCAs ? currentCAs(view) : [], commandName: command.name, view)
        guard hadCAs else {
            let again = Remedy.revokeOperator(name, rotatingCAs: true).command(file: file)
            show(
                ["If \(name) could decrypt a recovery kit or a backup, or may have copied keys from a host, rotate the CAs: \(again)"],
                hadCAs: false)
            return code
        }

        let current = (session.reader.record?.issued ?? []).filter { $0.isOfFullOperator || $0.notAfter > session.runtime.now }
        let others = Set(current.compactMap(\.operatorName))
            .subtracting([ClusterCAs.grantedName(command.directory) ?? OperatorCertificateGrant.root])
        try checkNoColleagueHasNewerCAs()
        var unfinished: [String] = []
        // The agent CA comes first, because its holder could read or undo the other rotations.
        for role in [CAKind.agent, .peer, .client] {
            do throws(OperationError) { if let rest = try await rotate(role) { unfinished.append(rest) } } catch {
                let again = Remedy.revokeOperator(name, rotatingCAs: true).command(file: file)
                throw OperationError(.stopped, text: "\(error.text)\n\(name) STILL HAS the \(role.rawValue) CA. Afterwards, run: \(again)")
            }
        }
        let grants =
            "New grants for \(others.sorted().joined(separator: ", ")), with --full if they had it. "
            + (others.contains(OperatorCertificateGrant.root) ? "The first operator, root, needs another name. " : "")
            + "Each begins with: \(Remedy.requestGrant(name: "NAME").command(file: Remedy.defaultFile))"
        show(unfinished + (others.isEmpty ? [] : [grants]), hadCAs: true)
        return unfinished.isEmpty ? 0 : CommandFailure.exitCode(.stopped)
    }

    /// The rotations would shut that colleague out, and with them the only key of a CA.
    private func checkNoColleagueHasNewerCAs() throws(OperationError) {
        let own = ClusterCAs.grantedName(command.directory) ?? OperatorCertificateGrant.root
        guard let record = session.reader.record?.content, record.issued.contains(where: { $0.isOfFullOperator && $0.operatorName != own }),
            let notice = try command.directory.exclusionNotice()
        else { return }
        throw OperationError(
            .stopped,
            text: """
                \(name) STILL HAS the CAs, which were not rotated: \(notice)
                Then, or on that operator's machine, run: \(Remedy.revokeOperator(name, rotatingCAs: true).command(file: file))
                If nobody who stays has that key, first run: \(Remedy.rotateCA(role: "agent", isCompromised: true).command(file: file))
                """)
    }

    private func currentCAs(_ view: ClusterView) throws(OperationError) -> [AgentPB.ExposedCA] {
        try session.coordinator.retireReplacedCAs(view.record?.content)
        var found: [AgentPB.ExposedCA] = []
        for role in CAKind.allCases where CARotationProcedure.obstacle(role, inventory) == nil {
            found += try CARotationProcedure.store(role, in: command.directory).all.map {
                .init(holder: name, role: role.rawValue, fingerprint: Hexadecimal.encode($0.fingerprint))
            }
        }
        return found
    }

    /// Returns what is left to do. The client CA is not dropped at once, because that would stop the applications.
    private func rotate(_ role: CAKind) async throws(OperationError) -> String? {
        if CARole(rawValue: role.rawValue)?.settings(inventory).isNone == true {
            return "The \(role.rawValue) ports have no TLS, so only a firewall can keep \(name) out."
        }
        if let obstacle = CARotationProcedure.obstacle(role, inventory) { return obstacle }
        let finish = Remedy.rotateCA(role: role.rawValue).command(file: file)
        let before = try CARotationProcedure.store(role, in: command.directory).names
        if role == .client, before.previous != nil || before.next != nil {
            return "\(name) may have both client CAs of the rotation that is under way. Finish it, and then rotate again: \(finish)"
        }
        if role == .client, session.coordinator.environment.certificates?.lostCAs.contains(.client) == true {
            return "\(name) has the client CA, and this machine does not. Replacing it cuts applications off until they trust the new one: "
                + finish
        }
        var rotation = try CARotationProcedure(role, in: command.directory, quietPeriod: 86_400, waived: [], isCompromised: role != .client)
        rotation.areBackupKeysSafe = command.flag("keep-backup-keys")
        try await session.coordinator.run(rotation)
        guard try CARotationProcedure.store(role, in: command.directory).names.previous != nil else { return nil }
        return "\(name) can reach the data through the old client CA. Give the applications new certificates, then: \(finish)"
    }

    private func show(_ first: [String], hadCAs: Bool) {
        var items = first
        if hadCAs, let names = session.reader.record?.content.unlistedHosts, !names.isEmpty {
            items.append(
                "Reinstall or switch off \(names.joined(separator: ", ")). They are enrolled, but not in the inventory, so \(name) is "
                    + "STILL ROOT there.")
        }
        if let backup = inventory.backup {
            if hadCAs {
                items.append(
                    "Take a backup under the new CAs: \(Remedy.backUpNow.command(file: file)). Since \(name) could forge the earlier ones, "
                        + "they need --accept-unsigned, and you must delete them yourself.")
            }
            items.append("Replace the credentials of the backup targets: \(backup.targets.map(\.name).joined(separator: ", ")).")
            if !backup.caRecipients.isEmpty, !command.flag("keep-backup-keys") {
                let keys = Set(backup.recipients + backup.caRecipients).sorted().joined(separator: ", ")
                items.append(
                    "Replace the backup keys\(hadCAs ? "" : " that \(name) had") (\(keys)), apply that, and run: "
                        + "\(Remedy.backUpNow.command(file: file)). The old keys still decrypt earlier backups.")
            }
        }
        if hadCAs { items.append("Store a new recovery kit: \(Remedy.exportRecoveryKit.command(file: file))") }
        // Otherwise the rotations end all of those credentials.
        let hasPasswords = session.reader.record?.content.credentials.contains { $0.connector.isEmpty && !$0.passwordHash.isEmpty } == true
        if !hadCAs || hasPasswords || CARotationProcedure.obstacle(.client, inventory) != nil {
            items.append(
                "Revoke the applications and pipelines whose keys they have handled, and then give them new certificates: "
                    + Remedy.show(.operators).command(file: file))
        }
        if !hadCAs, inventory.clientCA.isNone {
            items.append("Keep them away from the client ports, which have no TLS.")
        } else if !hadCAs, inventory.clientCA.externalDirectory != nil {
            items.append("Revoke their client certificate at your own CA. Until the members know of that, it STILL REACHES the data.")
        }
        if !inventory.clientCA.isNone {
            items.append(
                "If other clusters share the client CA, revoke \(name) in each, on a machine that manages them all. If they had its key, "
                    + "or there is no such machine, rotate it in all of them.")
        }
        items += [
            "Remove their SSH keys from the hosts, and their access to the inventory's repository and to the pipeline's secrets.",
            "Review etcd's users and roles, set new passwords, and rotate the secrets that the cluster stores.",
            "Replace any webhook URL, issuer credentials and release signing key that they knew.",
        ]
        TerminalOutput.data("What Covey cannot do for you:\n" + items.map { "  [ ] \($0)\n" }.joined())
    }
}

/// The operators and applications to which certificates were issued.
struct CertificateOwners {
    private let session: OperatorSession
    private let shared: SharedClientCA

    init(_ session: OperatorSession) async throws(OperationError) {
        self.session = session
        shared = try await SharedClientCA(session)
        for gap in shared.gaps { session.console.log("! \(gap)") }
    }

    /// The certificates that the cluster record or this machine knows of.
    static func all(_ record: VerifiedRecord?, _ session: OperatorSession) throws(OperationError) -> [AgentPB.IssuedCertificate] {
        let recorded = (record?.issued ?? []) + (record?.revoked ?? [])
        let serials = Set(recorded.map(\.serial))
        return recorded + (try session.coordinator.environment.certificates?.issued() ?? []).filter { !serials.contains($0.serial) }
    }

    /// `unknown` is the error if there are none.
    func certificates(of owner: String, unknown: String, _ view: ClusterView) throws(OperationError) -> [AgentPB.IssuedCertificate] {
        var theirs = try Self.all(view.record, session).filter { $0.owner == owner }
        let serials = Set(theirs.map(\.serial))
        theirs += shared.certificates.filter { $0.owner == owner && !serials.contains($0.serial) }
        guard theirs.isEmpty else { return theirs }
        try session.coordinator.checking { try view.checkRecordIsKnown() }
        throw OperationError(.usage, text: unknown)
    }

    /// An operator must not be able to prevent their revocation by keeping an operation open. But nobody else's recovery is ended,
    /// because that would leave the cluster down.
    private func mayInterrupt(_ theirs: [AgentPB.IssuedCertificate], _ view: ClusterView) -> Bool {
        guard let name = theirs.first?.operatorName else { return false }
        guard let record = view.record, record.openOperation?.isRecovery == true else { return true }
        return record.ballot.coordinator == Principal.operator(name == OperatorCertificateGrant.root ? "" : name).description
    }

    /// Returns the exit code.
    func revoke(
        _ theirs: [AgentPB.IssuedCertificate], of name: String, exposing cas: [AgentPB.ExposedCA] = [], losses: [Loss] = [],
        commandName: String,
        _ view: ClusterView
    )
        async throws(OperationError) -> Int32
    {
        let now = session.runtime.now
        var update = RecordUpdate(commandName.split(separator: " ").map(String.init) + [name], isEmergency: mayInterrupt(theirs, view)) {
            $0.exposedCAs = $0.exposedCAs.filter { !cas.contains($0) } + cas
            $0.revoke(theirs, now: now, endsAccess: true)
            if !cas.isEmpty { $0.formerHolders.removeAll { $0.holder == name } }
        }
        update.losses = losses
        try await session.coordinator.run(update, view: view)
        // For recovery kits.
        do { try session.identity.caSet?.revoked.add(theirs.map { $0.revoked(at: now) }, now: now) } catch { throw OperationError(error) }
        if let open = view.record?.openOperation {
            session.console.log("! this ended the open operation \(open.id) of \(open.owner); check the cluster: \(Remedy.show(.status))")
        }
        let after = await session.reader.observe(.hosts)
        let missing = session.agents.hosts.filter { after.records[$0] == nil || after.lacksRevocations($0) }
        for host in missing {
            let reason = after.unreachable[host] ?? "it has an older cluster record"
            session.console.log(host, "still accepts \(name): \(reason); it learns of the revocation from the other agents when it is back")
        }
        if theirs.contains(where: { !$0.passwordHash.isEmpty }) { try await session.coordinator.run(CredentialChange(revokedFrom: name)) }
        // The rotation of a member CA restarts them anyway.
        let isRestartDue = cas.contains { $0.role == CAKind.peer.rawValue }
        if !isRestartDue, theirs.contains(where: { $0.ca == CAKind.client.rawValue }), await !closeConnections(of: name, after) { return 1 }
        let isComplete = missing.isEmpty && shared.gaps.isEmpty
        session.console.log(isComplete ? "revoked \(name) on all hosts" : "revoked \(name), except as reported above")
        return isComplete ? 0 : 1
    }

    /// etcd checks for revocation only in a handshake. Returns false if its members could not be restarted.
    private func closeConnections(of name: String, _ view: ClusterView) async -> Bool {
        guard let record = view.record, case let inventory = record.inventory.inventory, !inventory.clientCA.isNone,
            inventory.engine.binary != nil || record.membership?.isMigrating == true
        else { return true }
        session.console.log("etcd keeps the connections that \(name) has open, so the members are restarted one by one")
        do throws(OperationError) {
            try await session.coordinator.run(RollingRestart(only: nil, SafetyCheckOverrides()))
            return true
        } catch {
            let restart = Remedy.restart(host: nil).command(file: session.coordinator.file)
            session.console.log("! \(error.text)\n\(name) is revoked, but STILL HAS any connection that is open. To end those: \(restart)")
            return false
        }
    }
}
