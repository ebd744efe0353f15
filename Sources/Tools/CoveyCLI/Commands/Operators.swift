// `covey operator ls` and `revoke`: list the operators who were admitted, and revoke their access.

import AgentAPI
import CLI
import Certificates
import Crypto
import JSON
import Operations
import Planner
import Protobuf

extension Subcommand {
    static let listOperators = Subcommand.onFleet(
        Command("ls", "", "list operators and the expiry dates of their certificates", options: CommonOptions.standard)
    ) {
        command, fleet throws(OperationError) in try await command.listOperators(fleet)
    }

    static let revokeOperator = Subcommand.onFleet(
        Command("revoke", "NAME", "revoke an operator's access to agents and members", options: CommonOptions.standard)
    ) { command, fleet throws(OperationError) in try await command.revokeOperator(fleet) }
}

extension FleetCommand {
    private func issued(by caSet: ClusterCAs) throws(OperationError) -> [AgentPB.IssuedCertificate] {
        do throws(PKIError) { return try caSet.issuedIndex.all(now: caSet.now) } catch { throw OperationError(text: "\(error)") }
    }
    fileprivate func listOperators(_ fleet: Fleet) async throws(OperationError) -> Int32 {
        guard let caSet = fleet.identity.caSet else { throw OperatorCertificateGrant.missingCAKeysFailure }
        let seen = await fleet.agents.observe(inventory.hosts.map(\.name), inventory.name)
        let revoked = Dictionary(fleet.revocations.known(seen).map { ($0.serial, $0.revoked) }, uniquingKeysWith: { first, _ in first })
        let all = try issued(by: caSet).filter {
            $0.owner.hasPrefix(OperatorCertificateGrant.ownerPrefix) && $0.ca == IntermediateCAKind.agent.rawValue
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
        if values.asJSON { TerminalOutput.json(["operators": list.json]) } else { TerminalOutput.data(list.text) }
        return 0
    }

    fileprivate func revokeOperator(_ fleet: Fleet) async throws(OperationError) -> Int32 {
        guard let name = words.first, words.count == 1 else {
            throw OperationError(code: 2, text: "specify an operator; see: covey operator ls")
        }
        guard let caSet = fleet.identity.caSet else { throw OperatorCertificateGrant.missingCAKeysFailure }
        guard name != OperatorCertificateGrant.root else {
            throw OperationError(code: 2, text: "root is the operator that has the CAs on this machine, and cannot be revoked")
        }
        let theirs = try issued(by: caSet).filter { $0.owner == OperatorCertificateGrant.owner(name) }
        guard !theirs.isEmpty else { throw OperationError(code: 2, text: "there is no operator called \(name): covey operator ls") }
        // Recorded before any host is asked, because the book also reaches hosts that are away now.
        do throws(PKIError) { try caSet.revoked.add(theirs.map { $0.revoked(at: caSet.now) }, now: caSet.now) } catch {
            throw OperationError(text: "\(error)")
        }
        var missing: [String: String] = [:]
        try await fleet.withLock("operator", ["revoke", name]) { lock async throws(OperationError) in
            missing = await fleet.revocations.distribute(lock)
        }
        for host in inventory.hosts.map(\.name) where missing[host] != nil {
            fleet.events.log(
                host,
                "still accepts \(name): \(missing[host] ?? ""); when the host is reachable again, run: covey ca distribute -f "
                    + "\(file.path)")
        }
        if missing.isEmpty { fleet.events.log("revoked \(name) on all hosts") }
        return missing.isEmpty ? 0 : 1
    }

    /// The revoked certificates, shown below the list; empty when there are none.
    func revokedRows(_ fleet: Fleet, _ seen: [String: AgentPB.ObserveResponse]) -> String {
        let all = fleet.revocations.known(seen)
        guard !all.isEmpty else { return "" }
        var rows = [["REVOKED CERTIFICATE OF", "FOR", "SERIAL", "REVOKED", "EXPIRES"]]
        for one in all.sorted(by: { ($0.revoked, $0.owner, $0.serial) < ($1.revoked, $1.owner, $1.serial) }) {
            rows.append([
                one.owner, one.ca + "s", String(one.serial.prefix(16)), UTCTime.text(one.revoked), UTCTime.text(one.notAfter),
            ])
        }
        return "\n" + TextTable.text(rows)
    }

    func revokedFacts(_ fleet: Fleet, _ seen: [String: AgentPB.ObserveResponse]) -> JSONValue {
        .array(
            fleet.revocations.known(seen).sorted { ($0.revoked, $0.serial) < ($1.revoked, $1.serial) }.map { one in
                .object([
                    .init("owner", .string(one.owner)), .init("ca", .string(one.ca)), .init("serial", .string(one.serial)),
                    .init("revoked", .number(one.revoked)), .init("notAfter", .number(one.notAfter)),
                ])
            })
    }
}
