// What this host has recorded about a cluster: its ledger, the current or last operation, and the journal of steps.
//
// Lost records are restored from other sources and never guessed. The ledger comes from its copy beside the configuration, or from
// the configuration that the member runs with. Otherwise the next `covey apply` brings it from the other hosts.

import Crypto
import Formats
import GRPC
import Glibc
import Inventory
import JSON
import Linux
import Planner
import Protobuf

package struct HostClusterRecords: HostedClusterComponent {
    let hosted: HostedCluster

    /// The tokens of clusters that were given up or ended. A record that is damaged gets a token that nobody has.
    func discardedTokens() throws(GRPCStatus) -> [String] {
        let directory = directories.records(cluster)
        return try perform {
            try FileSystem.namesIfExists(in: directory).filter { $0.hasPrefix("ledger.json.void-") }.map { name in
                let bytes = try FileSystem.read("\(directory)/\(name)")
                return (try? JSONValue(parsing: bytes)).flatMap { Ledger($0) }?.token ?? ""
            }
        }
    }

    package func hadLedger() throws(GRPCStatus) -> Bool { try !discardedTokens().isEmpty }

    package func saveLedger(_ ledger: Ledger) throws(GRPCStatus) {
        try perform { () throws(PKIError) in
            try PKIFileSystem.makeDirectories(directories.records(ledger.cluster))
            try ledger.save(directories.ledger(ledger.cluster))
            // A copy for readers who may not open the records. It contains no secrets.
            try PKIFileSystem.makeDirectories(directories.configuration(ledger.cluster), mode: 0o755)
            try PKIFileSystem.write(Array(PrettyJSON.text(ledger.json).utf8), to: directories.ledgerCopy(ledger.cluster), mode: 0o644)
        }
    }

    /// Nil when nothing here knows of an existing cluster, or when the cluster was given up.
    func recoveredLedger() throws(GRPCStatus) -> Ledger? {
        // A missing or invalid copy says nothing.
        let copy = try perform { try FileSystem.readIfExists(directories.ledgerCopy(cluster)) }
        var found = copy.flatMap { Ledger(text: String(decoding: $0, as: UTF8.self)) }
        if found == nil { found = try configuredLedger() }
        guard let found, found.cluster == cluster, try !discardedTokens().contains(found.token) else { return nil }
        // If it cannot be written, it will be restored again next time.
        guard (try? saveLedger(found)) != nil else { return found }
        emit(.recordsRecovered(in: directories.records(cluster)))
        return found
    }

    /// Rebuilds the ledger from the settings with which this host's server was started, and from the data it runs on. The ids of
    /// other members are not known.
    private func configuredLedger() throws(GRPCStatus) -> Ledger? {
        guard let inventory = hosted.inventory,
            let bytes = try perform({ try FileSystem.readIfExists(directories.configuration(cluster) + "/server.yaml") }),
            let owner = try perform({ try hosted.data.storedOwner() })
        else { return nil }
        var settings: [Substring: String] = [:]
        for line in String(decoding: bytes, as: UTF8.self).split(separator: "\n") {
            let parts = line.split(separator: ":", maxSplits: 1)
            if parts.count == 2 { settings[parts[0]] = parts[1].filter { $0 != " " && $0 != "\"" } }
        }
        guard settings["initial-cluster-state"] == "existing", let token = settings["initial-cluster-token"] else { return nil }
        let members = (settings["initial-cluster"] ?? "").split(separator: ",").compactMap { pair -> Ledger.Member? in
            let parts = pair.split(separator: "=", maxSplits: 1).map(String.init)
            guard parts.count == 2 else { return nil }
            let id = parts[0] == host.name ? hex16(owner.member.rawValue) : ""
            return Ledger.Member(name: parts[0], peerURL: parts[1], wasStarted: true, id: id)
        }
        guard members.contains(where: { $0.name == host.name }) else { return nil }
        return Ledger(
            cluster: cluster, state: .active, token: token, clusterID: hex16(owner.cluster.rawValue),
            generation: max(1, inventory.generation), digest: inventory.digest, members: members)
    }

    package func ledger() throws(GRPCStatus) -> Ledger? {
        guard let bytes = try perform({ try FileSystem.readIfExists(directories.ledger(cluster)) }) else { return try recoveredLedger() }
        guard let json = try? JSONValue(parsing: bytes), let ledger = Ledger(json) else {
            throw GRPCStatus(
                .failedPrecondition, "\(directories.ledger(cluster)) on \(host.name) is not a valid membership ledger")
        }
        return ledger
    }

    package func lastOperation() throws(GRPCStatus) -> AgentPB.Operation? {
        // A cluster without this file was never claimed.
        guard let bytes = try perform({ try FileSystem.readIfExists(directories.operation(cluster)) }) else { return nil }
        return try? AgentPB.Operation(decoding: bytes.dropFirst(0).map { $0 })
    }

    /// Whether an operation is open or the cluster is paused. True if that cannot be determined.
    var isBusy: Bool {
        hostState.fileErrors.reporting(else: true) {
            try lastOperation()?.state == "open" || FileSystem.exists(directories.records(cluster) + "/paused")
        }
    }

    func save(_ operation: AgentPB.Operation) throws(GRPCStatus) {
        var bytes: [UInt8] = []
        operation.append(to: &bytes)
        try perform { () throws(SystemError) in
            try FileSystem.makeDirectories(directories.records(cluster))
            try FileSystem.write(bytes, to: directories.operation(cluster), mode: 0o600)
            try FileSystem.syncParent(of: directories.operation(cluster))
        }
    }

    func appendToJournal(_ record: StepJournal.Record) throws(GRPCStatus) {
        let path = directories.journal(cluster)
        if hosted.journal == nil {
            try perform { () throws(PKIError) in
                try PKIFileSystem.makeDirectories(directories.records(cluster))
                hosted.journal = try StepJournal(path)
            }
        }
        if let damage = hosted.journal?.damage { throw GRPCStatus(.dataLoss, damage) }
        try hosted.audit.open()
        let number = hosted.journal?.count ?? 0
        do throws(SystemError) { try hosted.journal?.append(record, at: now) } catch {
            throw GRPCStatus(.unavailable, "\(error)")
        }
        hostState.crashPoint(record.step + "/journalled")
        try hosted.audit.copy(record, journal: number)
    }

    /// Seconds since 1970; 0 without any.
    func lastStep() throws(GRPCStatus) -> Int64 {
        try perform { try FileSystem.statusIfExists(directories.journal(cluster))?.modified ?? 0 }
    }

    package func journalDamage() -> String {
        do throws(PKIError) { return try StepJournal(directories.journal(cluster)).damage ?? "" } catch { return "\(error)" }
    }
}
