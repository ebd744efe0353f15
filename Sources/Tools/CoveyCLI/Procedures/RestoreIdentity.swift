// Decides whether a restore continues its cluster or creates a clone, so that a rehearsal cannot take the original's place (ADR 50).

import Advice
import Backup
import BackupModel
import CLI
import Crypto
import Glibc
import IO
import Inventory
import Linux
import Operations
import Rules

struct RestoreIdentity {
    private let command: ClusterCommand
    /// What this machine, its kit, the backup and the targets know about the cluster.
    private let formerInventories: [Inventory]
    /// Those that nothing is known to have replaced. An old backup or checkout lists hosts that the cluster has left since.
    private let latestInventories: [Inventory]

    /// `files` are those of the backup, and empty for a snapshot file. `stored` is the newest record in the targets.
    init(_ command: ClusterCommand, _ files: [OperatorBundleFile], stored: ClusterRecord?) throws(OperationError) {
        self.command = command
        let known = try OperatorFiles(inventoryPath: command.file.path, directory: command.directory).knownRecord()?.content
        let records = [known, stored].compactMap(\.self)
        // An inventory that this release cannot parse names no hosts, so all hosts count as other ones.
        let ofBackup = files.filter { $0.name == OperatorBundleFile.inventory }
            .compactMap { try? InventoryDocument(parsing: String(decoding: $0.bytes, as: UTF8.self)).inventory }
        let ofKit = try command.directory.recordOfKit().map { [$0.inventory.inventory] } ?? []
        formerInventories = ofKit + ofBackup + records.map(\.inventory.inventory)
        let latest = records.filter { record in !records.contains { record.order(relativeTo: $0) == .older } }
        // That option skips the records that this machine cannot decrypt, so it may not know the hosts at all.
        let mayBeOutdated = known == nil && command.flag("accept-unverified")
        latestInventories = mayBeOutdated ? [] : (stored == nil ? ofBackup : []) + latest.map(\.inventory.inventory)
    }

    private var isAtOtherAddresses: Bool {
        Set(command.inventory.voters.map(\.address)).isDisjoint(with: latestInventories.flatMap(\.hosts).map(\.address))
    }

    /// Whether to create a clone of the cluster with this UID. Throws if it is declared dead, but is not. `source` has the backup.
    func needsClone(of uid: String, _ source: BackupCatalog.Source) throws(OperationError) -> Bool {
        // The cluster may have moved to these hosts since.
        if case let own = command.inventory.voters.filter({ hasAgent(of: uid, $0) }), !own.isEmpty {
            guard !command.inventory.voters.isMajority(own.contains), let alive = majorityElsewhere(of: uid) else { return false }
            throw OperationError(
                .refused,
                text: "\(own.map(\.address).joined(separator: ", ")) in \(command.file.path) belongs to cluster \(uid), whose other agents "
                    + "respond at \(alive.map(\.address).joined(separator: ", ")).\n"
                    + "For a rehearsal or a copy, give every host another address. Otherwise switch those hosts off")
        }
        guard try mayKeepIdentity(uid) else { return true }
        if command.flag("successor") { try checkCloneIsGone() }
        guard try areBackupsAdvancing(uid, in: source) else { return false }
        guard command.flag("successor") else { return true }
        throw OperationError(
            .refused, text: "cluster \(uid) is still writing backups.\nFor a rehearsal, omit --successor. Otherwise switch its hosts off")
    }

    /// The only sign of life that a cluster in another network gives. This waits only if the newest backup is less than a minute old.
    private func areBackupsAdvancing(_ uid: String, in source: BackupCatalog.Source) throws(OperationError) -> Bool {
        guard let interval = formerInventories.last?.backup?.changesSeconds, interval > 0, let last = source.listing.lastUpload
        else { return false }
        // An idle cluster sends a heartbeat after twelve intervals, which an operator who has declared it dead need not wait for.
        let silenceMax = min((command.flag("successor") ? 1 : 12) * interval, 60) + 3
        let end = min(last.seconds, ClusterCAs.wallSeconds) + silenceMax
        if ClusterCAs.wallSeconds < end { ProgressLog(command.inventory).log("checking whether the cluster is still writing backups") }
        while ClusterCAs.wallSeconds < end {
            sleep(2)
            let listing: BackupListing
            do { listing = try source.archive.listing(of: command.inventory.name, uid: uid) } catch { throw OperationError(error) }
            if listing.hasAdvanced(since: source.listing) { return true }
        }
        return false
    }

    /// For hosts that are enrolled with the cluster's identity, but have never had its record.
    func checkMayContinue(_ uid: String, watchingTargets: Bool) throws(OperationError) {
        let forCopy = "For a copy, reinstall the hosts, and give the inventory another metadata.uid"
        guard try mayKeepIdentity(uid) else {
            throw OperationError(
                .refused,
                text: "these hosts are enrolled for cluster \(uid), which has last run on others. They would take over its backups.\n"
                    + "If that cluster is dead, add: --successor. \(forCopy)")
        }
        guard watchingTargets else { return }
        do {
            let sources = try BackupSource(command.values, command.file, excluded: command.values.list("exclude")).catalog().sources
            guard try sources.contains(where: { try areBackupsAdvancing(uid, in: $0) }) else { return }
        } catch { throw OperationError(error) }
        throw OperationError(
            .refused, text: "cluster \(uid) is still writing backups from other hosts. To replace it, switch those off.\n\(forCopy)")
    }

    private func mayKeepIdentity(_ uid: String) throws(OperationError) -> Bool {
        // A rehearsal may use the address of a spare, or of a former host.
        guard command.flag("successor") else { return !isAtOtherAddresses && majorityElsewhere(of: uid) == nil }
        guard let alive = majorityElsewhere(of: uid) else { return true }
        throw OperationError(
            .refused,
            text: "cluster \(uid) is not dead: its agents respond at \(alive.map(\.address).joined(separator: ", ")).\n"
                + "For a rehearsal or a copy, omit --successor. Otherwise switch those hosts off")
    }

    /// A majority of the former voters whose agents respond, and which the inventory does not list.
    private func majorityElsewhere(of uid: String) -> [Inventory.Host]? {
        let listed = command.inventory.hosts.map(\.address)
        for voters in formerInventories.map(\.voters) {
            let alive = voters.filter { !listed.contains($0.address) && hasAgent(of: uid, $0) }
            if voters.isMajority(alive.contains) { return alive }
        }
        return nil
    }

    /// Whether the host's agent claims to belong to the cluster. This machine may lack the CA to verify that.
    private func hasAgent(of uid: String, _ host: Inventory.Host) -> Bool {
        if command.values.option("exclude") != nil, command.values.list("exclude").contains(host.name) { return false }
        let probe = HandshakeProbe(trustedCA: "", certificate: "", key: "", limit: 3_000_000_000, usesHTTP2: true, verifies: false)
        // Silence proves nothing, which is why only the operator can declare a cluster dead.
        return (try? probe.handshake(host.address, host.instance.agentPort, name: host.name, confirmed: false))?.clusterUID == uid
    }

    // MARK: The clone

    private var clonePath: String { ClusterLocation.clonePath(for: command.file.path) }

    /// The hosts of the last rehearsal are the natural ones for a real recovery.
    private func checkCloneIsGone() throws(OperationError) {
        // Without that file, the enrollment refuses hosts that belong to another cluster.
        guard let uid = try? InventoryFile.read(clonePath).inventory.uid, command.inventory.hosts.contains(where: { hasAgent(of: uid, $0) })
        else { return }
        throw OperationError(
            .refused,
            text: "these hosts run the clone in \(clonePath). End it, delete that file, and repeat this command: "
                + Remedy.decommission.command(file: clonePath) + " --uninstall")
    }

    var cloneNotice: String {
        "The cluster does not run on the hosts in \(command.file.path). It stays as it is, and so do its backups.\n"
            + Impact(losses: [.newIdentity]).text
    }

    /// Returns the command for the clone. The given file stays unchanged, so that the restore can be repeated.
    func confirmClone(readingFrom targets: [TargetSettings]) throws -> ClusterCommand {
        let console = TerminalConsole(command.inventory, hooks: nil, confirmation: command.flag("yes") ? .assumeYes : .prompt)
        console.show(cloneNotice)
        try blockOn { try await console.confirm(Impact(losses: [.newIdentity])) }

        let existing = try FileSystem.exists(clonePath) ? InventoryFile.read(clonePath).document : nil
        var document = try command.source.withUID(existing?.inventory.uid ?? ClusterCommand.newUID())
        // Its hosts could otherwise issue themselves certificates that the original accepts.
        let ownCAs = CARole.allCases.filter {
            $0.settings(command.inventory).files != nil || $0.settings(command.inventory).externalDirectory != nil
        }.map(\.rawValue)
        document = try document.withoutCAs(ownCAs).withoutConnectors
        for role in ownCAs { console.log("the clone gets a generated CA instead of the one in spec.tls.\(role)CA") }
        let taken = (targets + formerInventories.flatMap { $0.backup?.targets ?? [] }).map(\.location)
        if document.inventory.backup?.targets.contains(where: { taken.contains($0.location) }) == true {
            document = try document.withoutBackups
            console.log("! the clone takes no backups, because its targets would be the original's")
        }
        guard existing == nil || existing == document, document.inventory.uid != command.inventory.uid else {
            throw OperationError(
                .refused,
                text: "\(clonePath) exists, and differs from \(command.file.path). For a new clone, move it aside.\n"
                    + "To restore that clone again, use: --to \(clonePath) --from-cluster \(command.inventory.uid ?? "UID") "
                    + "--target \(targets.first?.url ?? "LOCATION")")
        }
        try PKIFileSystem.local.write(Array(document.text.utf8), to: clonePath, mode: 0o644)
        CommandFailure.note(.preparations)
        console.log("the clone's inventory is \(clonePath)")
        let file = InventoryFile(path: clonePath, document: document)
        return try ClusterCommand(name: command.name, words: command.words, values: command.values, file: file)
    }
}
