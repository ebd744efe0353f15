// `covey host enroll --reclaim`: takes over a running cluster whose CAs were lost, or whose hosts were rolled back to a retired agent CA.
// Root on the hosts is the proof of ownership. The agents get another CA, and the members are not touched. The UID, the members' CA
// certificates and the cluster record are each accepted only from a majority of the voters' hosts. The command can be repeated after an
// interruption, and for hosts that were unreachable.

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
import Rules

struct ClusterReclaim: Sendable {
    fileprivate let command: ClusterCommand
    /// This machine has the current CAs and its own inventory, and keeps both.
    fileprivate var isAfterRollback = false
    private var inventory: Inventory { command.inventory }
    private var events: ProgressLog { ProgressLog(inventory) }
    /// This file marks CAs that a reclaim has created.
    private var marker: String { command.directory.pki + "/reclaimed" }

    static func run(_ command: ClusterCommand) throws -> Int32 {
        let unfinished = command.directory.root + "/reclaim-after-rollback"
        if try PKIFileSystem.local.exists(unfinished) || !command.directory.hostsWithRetiredCA(command.file).isEmpty {
            try PKIFileSystem.local.write([], to: unfinished, mode: 0o600)
            let code = try ClusterReclaim(command: command, isAfterRollback: true).run()
            if code == 0 { try PKIFileSystem.local.remove(unfinished) }
            return code
        }
        // The file may be a host's copy, and hooks run beside the new CA keys.
        guard command.inventory.hooks.isEmpty else {
            throw OperationError(
                .refused,
                text: "\(command.file.path) has hooks, which a compromised host may have added.\n"
                    + "Delete spec.hooks from it, and afterwards add only those that you wrote yourself.")
        }
        guard command.inventory.uid == nil else { return try ClusterReclaim(command: command).run() }
        return try ClusterReclaim(command: try command.withUID(try ClusterReclaim(command: command).reportedUID())).run()
    }

    private func run() throws -> Int32 {
        let hasCAs = ClusterCAs.areOnThisMachine(command.directory)
        guard try !hasCAs || isAfterRollback || PKIFileSystem.local.exists(marker) else {
            throw OperationError(
                .refused,
                text:
                    "this machine has the CAs of \(inventory.name), so there is nothing to reclaim.\nTo enroll a host "
                    + "again: \(Remedy.enroll(host: "HOST").command(file: command.file.path)). If the agents no longer accept these CAs, "
                    + "move \(command.directory.root) aside."
            )
        }
        let enrollment = EnrollCommand(
            file: command.file, directory: command.directory, hosts: command.words, remoteShell: command.values.text("remote-shell"),
            release: "", isReclaiming: true)
        let wanted = try enrollment.selectedHosts()
        let responses = attempt(wanted, enrollment.request)
        if !isAfterRollback { try checkVoters(responses) }
        if !hasCAs {
            let console = TerminalConsole(inventory, hooks: nil, confirmation: command.flag("yes") ? .assumeYes : .prompt)
            console.show(Impact(losses: [.agentCA]).text)
            try blockOn { try await console.confirm(Impact(losses: [.agentCA])) }
            try storeMemberCAs(responses)
        }
        let caSet = try ClusterCAs.creatingIfMissing(command.directory, inventory)
        for event in caSet.events { events.log(event) }
        let enrolled = attempt(wanted.filter { responses[$0.name] != nil }) { host in
            if let started = try enrollment.install(host, responses[host.name] ?? .null, caSet, AgentPB.InitialTrust()) {
                try enrollment.waitForAgent(on: host, presenting: started)
            }
        }
        let missing = wanted.map(\.name).filter { enrolled[$0] == nil }
        guard !enrolled.isEmpty else { throw OperationError(text: "no host was reclaimed; see the reasons above") }
        return command.run { _, session throws(OperationError) in
            try await signRecord(session)
            if !isAfterRollback, session.reader.record != nil, try await session.pull() != nil {
                session.console.log("replaced \(command.file.path) with the inventory in effect, which a majority of the hosts confirm")
            }
            printAdvice(session, missing: missing)
            return 0
        }
    }

    /// All majorities are counted among the file's voters, so a host that has supplied the file must not be able to choose them.
    private func checkVoters(_ responses: [String: JSONValue]) throws(OperationError) {
        let listed = inventory.voters.map(\.name).sorted().joined(separator: ", ")
        let reports = responses.compactMapValues { $0["voters"]?.string }.sorted { $0.key < $1.key }
        guard !reports.isEmpty, !reports.isMajority({ $0.value == listed }) else { return }
        let release = Remedy.onAgent(.release, instance: inventory.instance.arguments)
        throw OperationError(
            .refused,
            text: "the voters in \(command.file.path) are \(listed), but the hosts report:\n"
                + reports.map { "  \($0.key): \($0.value.reported)\n" }.joined()
                + "Correct the file. A host that has missed a change can be released there: \(release)")
    }

    /// The results of the hosts for which `body` succeeds.
    private func attempt<Value>(_ hosts: [Inventory.Host], _ body: (Inventory.Host) throws -> Value) -> [String: Value] {
        var results: [String: Value] = [:]
        for host in hosts {
            do { results[host.name] = try body(host) } catch { events.log(host.name, "skipped: \(error)") }
        }
        return results
    }

    /// The value that a majority of the voters' hosts report.
    private func agreed<Value: Equatable>(_ what: String, _ reports: [String: Value]) throws(OperationError) -> Value {
        let voters = inventory.voters.map(\.name)
        guard let value = reports.values.first(where: { value in voters.isMajority { reports[$0] == value } }) else {
            throw OperationError(
                .refused,
                text: "--reclaim needs the hosts of \(inventory.quorum) of \(voters.count) voters to agree on \(what), but "
                    + "\(voters.count { reports[$0] != nil }) responded, and no majority agrees.\nCheck that the "
                    + "inventory lists the current voters, and that you can become root there over SSH.")
        }
        return value
    }

    private func reportedUID() throws -> String {
        let ssh = SSHTransport(command.file, command.directory, remoteShell: command.values.text("remote-shell"))
        let reports = attempt(inventory.voters) { host -> String in
            guard let record = HostRecord(try ssh.run(host, ["join", "request"], .object([.init("identify", .bool(true))]))),
                record.cluster == inventory.name,
                record.name == host.name
            else { throw OperationError(text: "it is not enrolled as \(host.name) of \(inventory.name)") }
            return record.uid
        }
        return try agreed("the cluster's UID", reports)
    }

    /// Stores the CA certificates that the members trust, without keys, so that they can be rotated away.
    private func storeMemberCAs(_ responses: [String: JSONValue]) throws {
        _ = try agreed("being hosts of this cluster", responses.mapValues { _ in true })
        func path(of role: CARole) -> String { "\(command.directory.pki)/\(role.rawValue)-ca" }
        // If only the agent CA was lost, the others are kept.
        let roles = try CARole.issuedByCovey(inventory).filter {
            try $0.settings(inventory).files == nil && !PKIFileSystem.local.exists(path(of: $0) + ".key")
        }
        let bundles = try roles.map { role in
            try agreed("the \(role.rawValue) CA", responses.mapValues { $0["\(role.rawValue)CA"]?.string ?? "" })
        }
        try command.directory.create()
        try PKIFileSystem.local.makeDirectories(command.directory.pki)
        try PKIFileSystem.local.write([], to: marker, mode: 0o600)
        // Hosts that never had a member have no bundle, so a new CA is created for them.
        for (role, bundle) in zip(roles, bundles) where !bundle.isEmpty {
            let trusted = try Certificate.chain(pem: Array(bundle.utf8), source: "the hosts' \(role.rawValue) CA")
            try PKIFileSystem.local.write(trusted[0].pem, to: path(of: role) + ".crt", mode: 0o644)
            events.log("the members trust \(trusted[0].commonName); its key is lost")
            for other in trusted.dropFirst() { events.log("! they also trust \(other.commonName), until the next rotation begins") }
        }
    }

    /// Commits a record that the agents can verify with their new CA.
    private func signRecord(_ session: OperatorSession) async throws(OperationError) {
        let coordinator = session.coordinator
        var view = await session.reader.observe(.hosts)
        let reachable = inventory.voters.map(\.name).filter { view.agents[$0] != nil }
        guard reachable.count >= inventory.quorum else {
            throw OperationError(
                .stopped,
                text: "the agents of \(inventory.quorum) voters must run with their new certificates, but only \(reachable.count) do:\n"
                    + view.unreachable.sorted { $0.key < $1.key }.map { "  \($0.key): \($0.value)\n" }.joined()
                    + "Start them, and run again: \(Remedy.enroll(host: nil, .reclaiming).command(file: command.file.path))")
        }
        guard view.record != nil || !view.invalidRecords.isEmpty else { return }
        let verifier = RecordVerifier(uid: session.agents.uid, scheme: coordinator.environment.signatures, known: nil)
        // A record that fails the verification still has the signature of the lost CA.
        if let record = view.record, (try? verifier.verify(record.signed)) != nil {
            // Hosts that were late get the record from this update, or from the operation that is open.
            guard let open = record.openOperation else { return try await coordinator.run(RecordUpdate(["reclaim"]) { _ in }, view: view) }
            guard open.arguments == ["reclaim"] else { return }
        } else {
            try await session.reader.trustMajority(of: inventory)
            view = await session.reader.observe(.hosts)
        }
        let store = try CARotationProcedure.store(.agent, in: command.directory)
        let backupCAs = try coordinator.checking { try store.backupCAs() }
        let own = ClusterCAs.grantedName(command.directory) ?? OperatorCertificateGrant.root
        let grants = (view.record?.issued ?? []).filter { $0.ca == CAKind.agent.rawValue && ($0.operatorName ?? own) != own }
        // After a rollback, the agents return to this machine's CA, whose grants are valid.
        let shutOut = try coordinator.checking { try ShutOutOperators(isAfterRollback ? [] : grants, in: command.directory, inventory) }
        let issuer = coordinator.environment.certificates
        let lost = try (isAfterRollback ? [] : issuer?.lostCAs ?? []).map { role throws(OperationError) in
            let store = try CARotationProcedure.store(CAKind(role), in: command.directory)
            return AgentPB.ExposedCA(role: role.rawValue, fingerprint: Hexadecimal.encode(store.current.fingerprint))
        }
        try await coordinator.run(
            RecordUpdate(["reclaim"], isEmergency: true) { [now = session.runtime.now] record in
                shutOut.apply(to: &record, now: now)
                record.formerHolders += lost.filter { !record.formerHolders.contains($0) }
                record.setBackupCAs(backupCAs, before: store.current)
                record.hasRecoveryKit = false
                record.sharedCAs = []
                record.exposedCAs.removeAll { $0.role == CAKind.agent.rawValue }
            }, view: view)
    }

    private func printAdvice(_ session: OperatorSession, missing: [String]) {
        var steps: [String] = []
        if !missing.isEmpty {
            steps.append(
                "\(Remedy.enroll(host: missing.joined(separator: " "), .reclaiming).command(file: command.file.path))   (these hosts "
                    + "still trust the former CA)"
            )
            let dead = missing.filter { session.reader.record?.membership?.member(named: $0) != nil }
            if !dead.isEmpty { steps.append("\(Remedy.remove(hosts: dead).command(file: command.file.path))   (if they are lost)") }
        }
        for role in [CARole.peer, .client] where CARole.issuedByCovey(inventory).contains(role) {
            if session.identity.caSet?.localCA(CAKind(role)) == nil {
                let first = "if an earlier state directory has the current client-ca.key, first copy it to \(command.directory.pki)"
                let note = role == .client ? "   (cuts applications off; \(first))" : ""
                steps.append(Remedy.rotateCA(role: role.rawValue).command(file: command.file.path) + note)
            }
        }
        if isAfterRollback { steps.append("\(Remedy.apply.command(file: command.file.path))   (repeats the revocations)") }
        if session.reader.record?.inventory.inventory.backup != nil, !isAfterRollback {
            steps.append("\(Remedy.backUpNow.command(file: command.file.path))   (earlier backups need --accept-unsigned)")
        }
        steps.append(Remedy.exportRecoveryKit.command(file: command.file.path))
        TerminalOutput.error(
            "This machine now manages \(inventory.name). Other operators need new grants "
                + "(\(Remedy.requestGrant(name: nil).command(file: Remedy.defaultFile))). Next:\n"
                + steps.map { "  \($0)\n" }.joined())
    }
}
