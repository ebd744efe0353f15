// `covey operator ls`: everybody and everything with access to the cluster, according to its record.

import Advice
import AgentProtocol
import CLI
import IO
import Inventory
import JSON
import Operations
import Rules

extension Subcommand {
    static let listOperators = Subcommand.onCluster(
        Command("ls", "", "list who has access: operators, applications, hosts and backup keys", options: CommonOptions.standard)
    ) { command, session throws(OperationError) in
        let view = await session.reader.observe(.hosts)
        if view.agents.isEmpty { session.console.log("! no agent is reachable, so this list may be incomplete or out of date") }
        let record = view.record?.content ?? ClusterRecord(uid: session.agents.uid, inventory: session.coordinator.document)
        let list = AccessList(record, try CertificateOwners.all(view.record, session), now: session.runtime.now)
        if command.values.asJSON {
            TerminalOutput.json(["access": list.table.json, "notes": .array(list.notes.map { .string($0) })])
        } else {
            TerminalOutput.data(list.table.text + list.notes.map { $0 + "\n" }.joined())
        }
        return 0
    }
}

private struct AccessList {
    private typealias Certificates = [AgentPB.IssuedCertificate]

    private(set) var table = TableOutput(["KIND", "NAME", "STATE", "UNTIL", "ACCESS"])
    private(set) var notes = [
        "Anyone who can decrypt a current recovery kit is the operator root.",
        "Certificates that were signed by hand with a CA's key are not listed. Only a rotation of that CA ends their access.",
        "Nor are those of other clusters that share the client CA, which are valid here too.",
    ]
    private let record: ClusterRecord
    private let now: Int64

    init(_ record: ClusterRecord, _ certificates: [AgentPB.IssuedCertificate], now: Int64) {
        self.record = record
        self.now = now
        let owners = Dictionary(grouping: certificates, by: \.owner).sorted { $0.key < $1.key }
        for (_, theirs) in owners { if let name = theirs[0].operatorName { addOperator(name, theirs) } }
        for (owner, theirs) in owners where owner.hasPrefix(AgentPB.IssuedCertificate.applicationPrefix) {
            add("application", String(owner.dropFirst(AgentPB.IssuedCertificate.applicationPrefix.count)), theirs, "data")
        }
        for (name, theirs) in owners where theirs[0].belongsToHost { addHost(name, theirs) }
        for ca in record.formerHolders where ca.holder.isEmpty {
            add("lost CA key", ca.role, state: "active", until: nil, "data; to end that: \(Remedy.rotateCA(role: ca.role))")
        }
        addFormerAgents()
        addBackupKeys()
        addNotes()
    }

    private func valid(_ certificates: Certificates) -> Certificates { certificates.filter { $0.revoked == 0 && $0.notAfter > now } }

    private mutating func addOperator(_ name: String, _ theirs: Certificates) {
        if case let roles = Set(record.exposedCAs.filter { $0.holder == name }.map(\.role)).sorted(), !roles.isEmpty {
            return add("operator", name, state: "leaving", until: nil, "CA keys that are still trusted: \(roles.joined(separator: ", "))")
        }
        let forAgents = theirs.filter { $0.ca == CAKind.agent.rawValue }
        if forAgents.contains(where: { $0.isOfFullOperator && $0.revoked == 0 }) {
            return add("operator", name, state: "active", until: nil, "full: hosts, data and CA keys")
        }
        if case let roles = Set(record.formerHolders.filter { $0.holder == name }.map(\.role)).sorted(), !roles.isEmpty {
            let keys = "CA keys (\(roles.joined(separator: ", "))); to end that, rotate those CAs"
            return add("operator", name, state: "active", until: nil, valid(forAgents).isEmpty ? keys : "hosts, data, and \(keys)")
        }
        if name == OperatorCertificateGrant.root, valid(theirs).isEmpty {
            return add("operator", name, state: "revoked", until: nil, "only through a current recovery kit")
        }
        guard !valid(forAgents).isEmpty else { return add("operator", name, theirs, "data; needs a new grant for the hosts") }
        let hasLostData = theirs.count > forAgents.count && valid(theirs).count == valid(forAgents).count
        add("operator", name, theirs, hasLostData ? "hosts; needs a new grant for the data" : "hosts and data")
    }

    private mutating func addHost(_ name: String, _ theirs: Certificates) {
        let hasDataAccess = valid(theirs).contains { $0.ca != CAKind.agent.rawValue } || record.membership?.member(named: name) != nil
        guard !record.hosts.contains(where: { $0.name == name }) else {
            return add("host", name, theirs, hasDataAccess ? "agents and data" : "agents")
        }
        let advice = hasDataAccess ? "to end that" : "unless it is about to be added, end that"
        add("former host", name, theirs, "\(hasDataAccess ? "data, and " : "")signing backups; \(advice): \(Remedy.evict(host: name))")
    }

    private mutating func addFormerAgents() {
        let remedy = Remedy.rotateCA(role: CAKind.agent.rawValue, isCompromised: true)
        for host in record.agents.hostsWithFormerSigners.subtracting(record.evicted + record.unlistedHosts).sorted() {
            add("former agent key", host, state: "active", until: nil, "signing backups; if an old disk is in other hands: \(remedy)")
        }
    }

    private mutating func addBackupKeys() {
        let listed = record.inventory.inventory.backup?.caRecipients ?? []
        for entry in record.keysWithCAs where !listed.contains(entry.key) {
            let remedy = Remedy.rotateCA(role: entry.roles.first, isCompromised: !entry.isCutOff || entry.roles.first != "client")
            let access = "CA keys (\(entry.roles.joined(separator: ", "))); to end that, begin with: \(remedy)"
            add(entry.isOfKit ? "kit key" : "former backup key", entry.key, state: "active", until: nil, access)
        }
        guard case let inventory = record.inventory.inventory, let backup = inventory.backup else { return }
        for key in Set(backup.recipients + backup.caRecipients).sorted() {
            let parts = [
                backup.recipients.contains(key) ? "data" : nil,
                (record.caRecipients(of: inventory) + record.keysWithCAs.map(\.key)).contains(key) ? "CA keys" : nil,
            ]
            let state = record.exposedRecipients.contains(key.lowercased()) ? "exposed" : "active"
            let access = parts.compactMap(\.self).joined(separator: " and ")
            add("backup key", key, state: state, until: nil, access.isEmpty ? "earlier CA keys" : access)
        }
    }

    private mutating func addNotes() {
        let inventory = record.inventory.inventory
        if inventory.backup?.recipients.isEmpty == true { notes.append("Anyone who can read a backup target can read the data.") }
        if inventory.backup != nil, record.agents.unknownUntil != 0 {
            notes.append("Agent keys from before \(UTCTime.text(record.agents.unknownUntil)) are not all listed, and can sign backups.")
        }
        for role in CARole.allCases {
            let settings = role.settings(inventory)
            if settings.isNone {
                notes.append("The \(role.rawValue) ports have no TLS, so they admit any client.")
            } else if settings.files != nil || settings.externalDirectory != nil {
                notes.append("The \(role.rawValue) CA is your own, so what else it has issued is not listed.")
            }
        }
    }

    private mutating func add(_ kind: String, _ name: String, _ theirs: Certificates, _ access: String) {
        guard let until = valid(theirs).map(\.notAfter).max() else {
            return add(kind, name, state: theirs.contains { $0.revoked == 0 } ? "expired" : "revoked", until: nil, "none")
        }
        add(kind, name, state: "active", until: until, access)
    }

    private mutating func add(_ kind: String, _ name: String, state: String, until: Int64?, _ access: String) {
        table.add(
            [kind, name, state, until.map(UTCTime.text) ?? "-", access],
            [
                "kind": .string(kind), "name": .string(name), "state": .string(state), "notAfter": until.map { .number($0) } ?? .null,
                "access": .string(access),
            ])
    }
}
