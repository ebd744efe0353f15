// `covey operator ls` and `revoke`: list the operators who were granted access, and revoke their access.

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
    static let listOperators = Subcommand.onCluster(
        Command("ls", "", "list operators and the expiry dates of their certificates", options: CommonOptions.standard)
    ) {
        command, session throws(OperationError) in
        try await CertificateOwners(session: session).listOperators(asJSON: command.values.asJSON)
    }

    static let revokeOperator = Subcommand.onCluster(
        Command(
            "revoke", "NAME", "revoke an operator's access to agents and members", options: CommonOptions.standard + [CommonOptions.yes])
    ) { command, session throws(OperationError) in
        guard let name = command.words.first, command.words.count == 1 else {
            throw OperationError(.usage, text: "specify an operator; see: \(Remedy.show(.operators))")
        }
        guard name != OperatorCertificateGrant.root else {
            throw OperationError(.usage, text: "root is the operator that has the CAs on this machine, and cannot be revoked")
        }
        let unknown = "there is no operator called \(name): \(Remedy.show(.operators))"
        return try await CertificateOwners(session: session).revoke(
            name, owner: OperatorCertificateGrant.owner(name), unknown: unknown, commandName: command.name)
    }
}

/// The operators and applications to which certificates were issued.
struct CertificateOwners {
    static let applicationPrefix = "client "

    let session: OperatorSession

    /// The unexpired certificates that the cluster record or this machine knows of. A machine set up from a recovery kit knows few.
    private func issued(by caSet: ClusterCAs, _ record: VerifiedRecord?) throws(OperationError) -> [AgentPB.IssuedCertificate] {
        let local: [AgentPB.IssuedCertificate]
        do throws(PKIError) { local = try caSet.issuedIndex.all(now: caSet.now) } catch { throw OperationError(text: "\(error)") }
        let recorded = (record?.issued ?? []) + (record?.revoked ?? [])
        return local + recorded.filter { entry in entry.notAfter > caSet.now && !local.contains { $0.serial == entry.serial } }
    }

    fileprivate func listOperators(asJSON: Bool) async throws(OperationError) -> Int32 {
        guard let caSet = session.identity.caSet else { throw OperatorCertificateGrant.missingCAKeysFailure }
        let view = await session.reader.observe(.hosts)
        if view.agents.isEmpty { session.console.log("! no agent is reachable, so this list may be incomplete or out of date") }
        let record = view.record
        let revoked = Dictionary((record?.revoked ?? []).map { ($0.serial, $0.revoked) }, uniquingKeysWith: { first, _ in first })
        let all = try issued(by: caSet, record).filter {
            $0.owner.hasPrefix(OperatorCertificateGrant.ownerPrefix) && $0.ca == CAKind.agent.rawValue
        }
        var list = TableOutput(["OPERATOR", "UNTIL", "SERIAL", "STATE"])
        for one in all {
            let name = String(one.owner.dropFirst(OperatorCertificateGrant.ownerPrefix.utf8.count))
            let ended = revoked[one.serial]
            list.add(
                [
                    name, UTCTime.text(one.notAfter), String(one.serial.prefix(16)),
                    ended.map { "revoked \(UTCTime.text($0))" } ?? "active",
                ],
                [
                    "name": .string(name), "notAfter": .number(one.notAfter), "serial": .string(one.serial),
                    "revoked": ended.map { .number($0) } ?? .null,
                ])
        }
        if asJSON { TerminalOutput.json(["operators": list.json]) } else { TerminalOutput.data(list.text) }
        return 0
    }

    /// Revokes all certificates of `owner`. `unknown` is the error if there are none.
    func revoke(_ name: String, owner: String, unknown: String, commandName: String) async throws(OperationError) -> Int32 {
        guard let caSet = session.identity.caSet else { throw OperatorCertificateGrant.missingCAKeysFailure }
        let view = await session.reader.observe(.full)
        let theirs = try issued(by: caSet, view.record).filter { $0.owner == owner }
        guard !theirs.isEmpty else {
            try session.coordinator.checking { try view.checkRecordIsKnown() }
            throw OperationError(.usage, text: unknown)
        }
        // If the update below fails, the next operation from this machine commits the revocation.
        let now = caSet.now
        do { try caSet.revoked.add(theirs.map { $0.revoked(at: now) }, now: now) } catch { throw OperationError(error) }
        // The operator must not be able to prevent the revocation by keeping an operation open.
        let update = RecordUpdate(commandName.split(separator: " ").map(String.init) + [name], isEmergency: true) {
            $0.revoke(theirs, now: now)
        }
        try await session.coordinator.run(update, view: view)
        if let open = view.record?.openOperation {
            session.console.log("! this ended the open operation \(open.id) of \(open.owner); check the cluster: \(Remedy.show(.status))")
        }
        let after = await session.reader.observe(.hosts)
        let missing = session.agents.hosts.filter { host in
            !theirs.allSatisfy { one in after.records[host]?.revoked.contains { $0.serial == one.serial } == true }
        }
        for host in missing {
            let reason = after.unreachable[host] ?? "it has an older cluster record"
            session.console.log(host, "still accepts \(name): \(reason); it learns of the revocation from the other agents when it is back")
        }
        if missing.isEmpty { session.console.log("revoked \(name) on all hosts") }
        return missing.isEmpty ? 0 : 1
    }
}
