// Prepares `covey restore` from a backup target, on a machine that may know nothing about the cluster. The backup and its later changes
// become a snapshot file. Missing CAs are taken from the backup, and new hosts are enrolled. The rest is an ordinary restore.

import Advice
import AgentProtocol
import Backup
import BackupModel
import Crypto
import Glibc
import IO
import Inventory
import JSON
import Linux
import Operations
import Primitives
import Protobuf
import RecoveryModel
import Rules

struct FetchedBackup: Sendable {
    var file: RestoreOutput
    /// The arguments of `covey restore` that fetch it again.
    var arguments: String
    /// For example `918204-20261218T140000Z of near (/srv/backup), with 17 changes after it`.
    var title: String
    var point: RecoveryPoint
    var timeline: BackupTimeline
    /// What was stored with the data; nil if it is restored into another cluster.
    var operatorFiles: [OperatorBundleFile]?
    /// The highest revision of a full backup of any timeline.
    var highestRevision: Int64
    /// The newest record in the targets; nil unless it is verified, and of the cluster that is restored.
    var record: ClusterRecord?
    /// The cluster has reused revisions of this timeline.
    var isRolledBack: Bool
    /// The operator has accepted that the cluster's last record cannot be read.
    var givesUpRevocations: Bool

    /// The token of the timeline that the restore ends; empty when unknown.
    var token: String {
        let ledger = operatorFiles?.first { $0.name == OperatorBundleFile.ledger }
        return ledger.flatMap { Ledger(text: String(decoding: $0.bytes, as: UTF8.self)) }?.token ?? ""
    }
}

extension StateDirectory {
    /// For a backup that is fetched from a target, and is then not encrypted.
    func unnamedFile() throws(OperationError) -> RestoreOutput {
        do {
            try FileSystem.makeDirectories(root)
            return try RestoreOutput(unnamedAt: "\(root)/fetched-\(Hexadecimal.encode(SecureRandom.bytes(8)))")
        } catch { throw OperationError(error) }
    }
}

struct BackupDownloader {
    /// Replaced when the inventory file gets its UID, and for a clone.
    private(set) var command: ClusterCommand
    /// The UID of the original, if the restore creates a clone.
    private(set) var clonedCluster: String?
    private let events: ProgressLog
    /// Whether a majority of the voters' hosts have agents of the backup's CA. Nothing else shows that the CA is not a forgery.
    private var areCAsConfirmed = false
    /// The newest record in the targets. It is verified if this machine had an identity before the restore.
    private var record: ClusterRecord?
    private var givesUpRevocations = false
    /// Nil if this machine has no identity for the hosts.
    private var view: ClusterView?
    private var directory: StateDirectory { command.directory }

    init(_ command: ClusterCommand) {
        self.command = command
        events = ProgressLog(command.inventory)
    }

    /// Whether the arguments ask for a backup in a target instead of a snapshot file.
    static func isRequested(_ command: ClusterCommand) -> Bool {
        if command.words.isEmpty, command.inventory.backup != nil { return true }
        // An argument that names an existing file means that file.
        if let word = command.words.first, word != "latest", FileSystem.isAccessible(word) { return false }
        return command.words.first == "latest"
            || ["target", "identity", "at", "revision", "timeline"].contains(where: command.values.isSet)
    }

    /// `isForAll`: the whole cluster will be rebuilt from the backup, possibly on new hosts.
    mutating func run(isForAll: Bool) throws -> FetchedBackup {
        view = directory.askHosts(command.file, excluding: command.values.list("exclude"))
        return try run(isForAll: isForAll, knowing: nil)
    }

    /// `stored` has the verified records from the targets; nil until they have been read.
    private mutating func run(isForAll: Bool, knowing stored: [ClusterRecord]?) throws -> FetchedBackup {
        let excluded = command.values.list("exclude") + (record?.evicted ?? [])
        let source = try BackupSource(command.values, command.file, excluded: excluded, view: view, stored: stored)
        let catalog = try source.catalog()
        // For a restore, "latest" includes all changes after the last full backup.
        let named = command.words.first { $0 != "latest" }
        let candidates = try source.candidates(catalog, named, usually: .newest)
        let (first, files) = try source.operatorFiles(candidates, catalog)
        if source.mayLackNewerCAs.isSet { try checkNothingIsNewer(than: first.chain, in: catalog) }
        let isVerified = hasOperatorIdentity
        // Unless most hosts have the record, and this machine is checked against it, only the targets know who has access.
        let hostsHaveRecord = view?.hasRecordsOfMajority == true
        let reliesOnTargets = try !hostsHaveRecord || command.flag("successor") || directory.knownRecord() == nil
        let isWaived = command.flag("accept-unverified")
        if stored == nil, let other = source.otherDirectory {
            let finder = try StoredRecordFinder(command, catalog, try source.identities(), ofOther: other)
            let found = try finder.newest(startingAt: first, needsLatest: !isWaived)
            return try run(isForAll: isForAll, knowing: found?.all ?? [])
        }
        if stored == nil {
            let finder = try StoredRecordFinder(command, catalog, try source.identities(), verifying: isVerified, view: view)
            let needsLatest = reliesOnTargets && !isWaived && (isForAll || !hostsHaveRecord)
            let isOwn = !isVerified || first.chain.base.uid == command.inventory.uid
            let found = try isOwn ? finder.newest(startingAt: first, needsLatest: needsLatest) : nil
            record = found?.newest
            if reliesOnTargets, found?.isLatest == false { givesUpRevocations = true }
            // Only the record shows whether the backup's signer is listed, or evicted.
            if isVerified { return try run(isForAll: isForAll, knowing: found?.all ?? []) }
        }
        let isSameCluster = try checkOrigin(files, of: first, in: source, isForAll: isForAll)
        if isForAll, reliesOnTargets, isSameCluster, isVerified, let record {
            if ClusterCAs.areOnThisMachine(directory), try SharedCAs(directory).adopt(record.sharedCAs) == .installed {
                events.log("installed the rotated CAs from the cluster record")
                ClusterCAs.renewOperator(directory, command.inventory)
            }
            let check = OutdatedKitCheck(command: command, record: record)
            if !command.values.isSet("timeline") { try check.checkCAs(otherwise: "--timeline \(first.chain.base.name.timeline.short)") }
            try OutdatedKitCheck.checkInventory(command, stored: record)
        }
        let file = try directory.unnamedFile()
        // The hosts are enrolled during the download, unless that may yet show that this machine's CAs are compromised.
        let areCAsInDoubt = source.mayLackNewerCAs.isSet
        let enrollment = isForAll && !areCAsInDoubt ? try beginEnrollment(isSameCluster ? files : nil) : nil
        let began = Clock.monotonic()
        let (used, restored): (BackupCatalog.Candidate, BackupArchive.Restored)
        var reporter = WaitReporter(since: began)
        do {
            (used, restored) = try source.restore(candidates, catalog, to: file) { [events] status throws(ArchiveError) in
                if let line = reporter.line(status, at: Clock.monotonic()) { events.log(line) }
                if enrollment?.hasFailed == true { throw .cancelled }
            }
        } catch {
            // A failed enrollment cancels the download, and is the error to report.
            try enrollment?.wait()
            guard areCAsInDoubt else { throw error }
            throw OperationError(text: "\(error)\n\(Self.newerKitAdvice)")
        }
        if isForAll, areCAsInDoubt { try beginEnrollment(isSameCluster ? files : nil)?.wait() }
        let (name, changes) = (used.chain.base.name, restored.changes == 0 ? "" : ", plus \(restored.changes) later changes")
        var arguments = BackupSource.arguments(
            repeating: command.values, backup: named, timeline: name.timeline.id, revision: restored.point.revision)
        if let clonedCluster, !command.values.isSet("from-cluster") { arguments += " --from-cluster \(ShellQuoting.quoted(clonedCluster))" }
        let backup = FetchedBackup(
            file: file, arguments: arguments,
            title: "\(name.short) of timeline \(name.timeline.short) in \(used.source.archive.target.title)\(changes)",
            point: restored.point, timeline: name.timeline, operatorFiles: isSameCluster ? files : nil,
            highestRevision: catalog.highestRevision, record: isSameCluster && isVerified ? record : nil,
            isRolledBack: catalog.sources.contains { $0.listing.isRolledBack(name.timeline) },
            givesUpRevocations: isSameCluster && givesUpRevocations)
        events.log("fetched \(backup.title)  \(ProgressLog.seconds(Clock.monotonic() - began))")
        try enrollment?.wait()
        return backup
    }

    private static let newerKitAdvice = "Give up no data yet: " + OutdatedKitCheck.advice

    /// A kit from before a compromise would restore old data as the newest, and give the hosts the stolen CAs.
    private mutating func checkNothingIsNewer(than chain: RestoreChain, in catalog: BackupCatalog) throws(OperationError) {
        let later = catalog.sources.flatMap(\.listing.rejected).last { !$0.isFromDistrustedHost && $0.manifest.taken > chain.base.taken }
        guard let later else { return }
        givesUpRevocations = true
        if command.flag("accept-unverified") { return }
        throw OperationError(
            text: "the later backup \(later.manifest.name.short) is not authenticated.\n\(Self.newerKitAdvice)\n"
                + "Only if there is none, restore earlier data with these CAs, and \(StoredRecordFinder.waiver)")
    }

    /// Refuses another cluster's backup unless --from-cluster names it, and gives a new inventory its UID. Returns whether the backup
    /// belongs to the inventory's cluster.
    private mutating func checkOrigin(
        _ files: [OperatorBundleFile], of candidate: BackupCatalog.Candidate, in source: BackupSource, isForAll: Bool
    ) throws
        -> Bool
    {
        try directory.checkOwner(command.file)
        let backup = candidate.chain.base.name.short
        let stored = files.first { $0.name == OperatorBundleFile.uid }.map { String(decoding: $0.bytes, as: UTF8.self) }
        guard let origin = stored?.filter({ !$0.isWhitespace }).reported, !origin.isEmpty else {
            throw OperationError(
                .refused,
                text: "\(backup) does not name its cluster's UID. To restore it anyway, write it to a file: \(Remedy.fetchBackup())")
        }
        let named = command.values.text("from-cluster")
        guard named.isEmpty || named == origin else {
            throw OperationError(.refused, text: "\(backup) is a backup of cluster \(origin), not \(named).")
        }
        if let own = command.inventory.uid, own != origin, named.isEmpty {
            throw OperationError(
                .refused,
                text: "\(backup) is a backup of cluster \(origin), but \(command.file.path) describes cluster \(own). Nothing was "
                    + "changed.\nTo restore another cluster's data, add: --from-cluster \(origin)")
        }
        let isSameCluster = command.inventory.uid.map { $0 == origin } ?? named.isEmpty
        let identity = try RestoreIdentity(command, files, stored: record)
        if isSameCluster, !["key", "prefix"].contains(where: command.values.isSet), try identity.needsClone(of: origin, candidate.source) {
            clonedCluster = origin
            if isForAll {
                command = try identity.confirmClone(readingFrom: source.targets)
            } else {
                TerminalOutput.data(identity.cloneNotice)
            }
            return false
        }
        guard isForAll else { return isSameCluster }
        if !hasOperatorIdentity {
            areCAsConfirmed = try checkAgents(
                trusting: isSameCluster ? files.first { $0.name == OperatorBundleFile.caDirectory + "agent-ca.crt" } : nil)
        }
        if command.inventory.uid == nil { command = try command.withUID(isSameCluster ? origin : nil) }
        return isSameCluster
    }

    // MARK: A machine without the cluster's state

    static let reclaimAdvice =
        "To manage a cluster that still runs: \(Remedy.importRecoveryKit()), or without a recovery kit: "
        + "\(Remedy.enroll(host: nil, .reclaiming))"

    /// Returns whether most voters' agents confirm the CA. Other agents mean that a cluster may still be running, which a machine without
    /// its state must not replace.
    private func checkAgents(trusting ca: OperatorBundleFile?) throws -> Bool {
        let path = "\(directory.root)/agent-ca-\(Hexadecimal.encode(SecureRandom.bytes(4))).crt"
        defer { FileSystem.removeBestEffort(path) }
        if let ca {
            try FileSystem.makeDirectories(directory.root)
            try FileSystem.write(try Certificate.chain(pem: ca.bytes, source: ca.name)[0].pem, to: path, mode: 0o644)
        }
        let hosts = command.inventory.hosts.filter { !command.values.list("exclude").contains($0.name) && hasAgent($0, issuedBy: nil) }
        let confirming = hosts.filter { ca != nil && hasAgent($0, issuedBy: path) }
        let isConfirmed = command.inventory.voters.isMajority(confirming.contains)
        let foreign = hosts.filter { !isConfirmed || !confirming.contains($0) }.map(\.name)
        guard !foreign.isEmpty else { return isConfirmed }
        throw OperationError(
            .refused,
            text: "the agents on \(foreign.joined(separator: ", ")) belong to a CA that this machine does not have.\n"
                + "\(Self.reclaimAdvice)\nTo restore without these hosts, add: --exclude \(foreign.joined(separator: ","))")
    }

    /// An operator with granted certificates has no CA keys, and needs none.
    var hasOperatorIdentity: Bool {
        ClusterCAs.areOnThisMachine(directory) || FileSystem.mayExist(ClusterCAs.operatorDirectory(directory) + "/agent.crt")
    }

    /// `files` is nil for another cluster's backup, whose CAs must not be shared.
    private func restoreCAs(_ files: [OperatorBundleFile]?) throws {
        // An earlier attempt may have restored the client CA before its enrollment failed.
        guard !hasOperatorIdentity, let files, try areCAsConfirmed || !PKIFileSystem.local.exists(directory.pki) else { return }
        guard let archive = RecoveryKit(files) else {
            let why =
                files.contains { $0.name == OperatorBundleFile.encryptedCAs }
                ? "the CAs in the backup are encrypted to a different key" : "the backup contains no CAs"
            return events.log("\(why): new CAs will be created, and every client will need new certificates")
        }
        // The CAs are stored only by `covey backup now`, so the members may have stopped trusting them since.
        func chain(_ name: String) throws -> [Certificate]? {
            try files.first { $0.name == name }.map { try Certificate.chain(pem: $0.bytes, source: name) }
        }
        let unwanted = record.map { $0.distrustedCAs + $0.exposedCAs.map(\.fingerprint) } ?? []
        if !areCAsConfirmed, let stored = try chain(OperatorBundleFile.caDirectory + "client-ca.crt")?.first,
            try chain(CARole.client.bundle)?.contains(where: { $0.fingerprint == stored.fingerprint }) == false
                || unwanted.contains(Hexadecimal.encode(stored.fingerprint))
        {
            return events.log("the client CA in the backup was rotated away: a new one will be created, and clients need new certificates")
        }
        // Whoever can write a backup could otherwise become the operator of the new hosts.
        try archive.install(in: directory, of: command.inventory, onlyClientCA: !areCAsConfirmed)
        if areCAsConfirmed { return events.log("restored the CAs of \(command.inventory.name) from the backup to \(directory.pki)") }
        guard try PKIFileSystem.local.exists(directory.pki + "/client-ca.key") else {
            return events.log("the backup has no client CA, so clients keep their certificates only if spec.tls names the CA that they use")
        }
        events.log("restored the client CA from the backup, so clients keep their certificates; the agent and peer CAs will be new")
    }

    /// A kit knows only the certificates and evictions of its time, and the enrollment must refuse an evicted name.
    private func restoreCertificateIndexes(withEvictions: Bool) throws {
        guard try PKIFileSystem.local.exists(directory.pki), let record else { return }
        try IssuedCertificateIndex.addCertificates(of: record, to: directory.pki, now: ClusterCAs.wallSeconds)
        if withEvictions { try directory.addEvictedHosts(record.evicted) }
    }

    /// Nil when this command enrolls no host.
    private func beginEnrollment(_ files: [OperatorBundleFile]?) throws -> BackgroundWork? {
        // For a cluster that this machine knows, hosts may be off and are then left out. New hosts must all be there.
        let isNew = !hasOperatorIdentity || command.values.isSet("to") || command.flag("successor") || clonedCluster != nil
        if command.flag("successor"), files != nil { try confirmSuccession() }
        try directory.create()
        try directory.markAsInherited()
        let hadCAs = ClusterCAs.areOnThisMachine(directory)
        try restoreCAs(files)
        guard isNew else { return nil }
        if files != nil { try restoreCertificateIndexes(withEvictions: hadCAs) }
        return BackgroundWork("enrollment") { [self] in try enroll() }
    }

    /// The plan of the restore needs the agents, so it comes too late for this.
    private func confirmSuccession() throws {
        let console = TerminalConsole(command.inventory, hooks: nil, confirmation: command.flag("yes") ? .assumeYes : .prompt)
        console.show(Impact(losses: [.succession]).text)
        try blockOn { try await console.confirm(Impact(losses: [.succession])) }
    }

    private func enroll() throws {
        // Enrollment needs the CA keys.
        guard ClusterCAs.areOnThisMachine(directory) || !hasOperatorIdentity else { return }
        let outsiders = command.inventory.hosts.filter { !command.values.list("exclude").contains($0.name) && !isEnrolled($0) }
        guard !outsiders.isEmpty else { return }
        let names = outsiders.map(\.name)
        var enrollment = EnrollCommand(
            file: command.file, directory: directory, hosts: names, remoteShell: command.values.text("remote-shell"), release: "")
        enrollment.excluded = command.values.list("exclude")
        do throws(OperationError) { _ = try enrollment.run() } catch {
            throw OperationError(
                error.kind,
                text: "\(error.text)\nnot all of \(names.joined(separator: ", ")) could be enrolled; remove unreachable hosts from "
                    + "the inventory, or run: \(Remedy.enroll(host: nil))")
        }
        // The agents have only just been started.
        let end = Clock.monotonic() + Self.agentNanoseconds
        while let unreachable = outsiders.first(where: { !isEnrolled($0) }) {
            guard Clock.monotonic() < end else {
                throw OperationError(
                    text: "the agent on \(unreachable.name) is unreachable; on that host, run: journalctl -u \(unreachable.instance.unit)")
            }
            usleep(100_000)
        }
    }

    private static let agentNanoseconds: UInt64 = 30_000_000_000

    private func isEnrolled(_ host: Inventory.Host) -> Bool {
        ClusterCAs.areOnThisMachine(directory) && hasAgent(host, issuedBy: directory.pki + "/agent-ca.crt")
    }

    /// Whether an agent on the host presents a certificate of the CA in this file; of any CA if it is nil.
    private func hasAgent(_ host: Inventory.Host, issuedBy ca: String?) -> Bool {
        var probe = HandshakeProbe(trustedCA: ca ?? "", certificate: "", key: "", usesHTTP2: true)
        (probe.timeout, probe.verifies) = (1_000_000_000, ca != nil)
        // A host that fails is enrolled, and the enrollment reports what is wrong or refuses a host that is in use.
        return (try? probe.handshake(host.address, host.instance.agentPort, name: host.name, confirmed: false)) != nil
    }
}
