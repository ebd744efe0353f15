// `covey restore` from a backup target, on a machine that may know nothing about the cluster. The backup and all later changes up
// to the wanted point become a snapshot file. Where there are no authorities, those from the backup are used. Hosts whose agents
// belong to nobody yet are enrolled. From then on it is an ordinary restore.

import AgentAPI
import Backup
import BackupModel
import Certificates
import Crypto
import Glibc
import Inventory
import JSON
import Linux
import Operations
import Planner
import Primitives

struct FetchedBackup: Sendable {
    /// A snapshot file beside the operator's identity. An operation that stopped midway continues with it.
    var path: String
    /// For example `918204-20261218T140000Z of near (/srv/backup), with 17 changes after it`.
    var title: String
    /// The backup contains everything that happened up to this time.
    var moment: BackupTimestamp
    /// The token of the incarnation from which the backup comes; empty when unknown.
    var token: String

    func remove() { FileSystem.removeBestEffort(path) }
}

struct BackupDownloader {
    let command: FleetCommand
    private let events: ProgressLog
    private var directory: StateDirectory { command.directory }

    init(_ command: FleetCommand) {
        self.command = command
        events = ProgressLog(command.inventory)
    }

    /// Whether the arguments ask for a backup in a target instead of a snapshot file.
    static func isRequested(_ command: FleetCommand) -> Bool {
        // An argument that names an existing file means that file.
        if let word = command.words.first, word != "latest", FileSystem.isAccessible(word) { return false }
        return command.words.first == "latest" || ["target", "identity", "at", "revision"].contains(where: command.values.isSet)
    }

    /// `isForAll`: the whole cluster will be rebuilt from the backup, possibly on new hosts.
    func run(isForAll: Bool) throws -> FetchedBackup {
        let source = try BackupSource(command.values, command.inventory)
        let identities = try source.identities()
        let (archive, contents) = try source.open()
        // For a restore, "latest" includes all changes after the last full backup.
        let chain = try source.chain(contents, command.words.first { $0 != "latest" }) {
            try $0.chain(.newest, acceptsUnverified: command.values.bool("accept-unverified"))
        }
        if case .suspect(let why) = chain.base.state { events.log("this backup is suspect: \(why)") }
        let files = try archive.operatorFiles(of: chain.base, with: identities)
        try FileSystem.makeDirectories(directory.root)
        let name = chain.base.name.short
        let path = "\(directory.root)/backup-\(name)-\(Hexadecimal.encode(SecureRandom.bytes(4))).db"
        // The hosts get their identity while the backup is on its way.
        let enrollment = isForAll ? try beginEnrollment(files) : nil
        let began = Clock.monotonic()
        let restored: BackupArchive.Restored
        do throws(ArchiveError) {
            restored = try archive.restore(chain, with: identities, to: path) { (_, _) throws(ArchiveError) in
                if enrollment?.hasFailed == true { throw .cancelled }
            }
        } catch {
            // When that has failed, it says why.
            try enrollment?.wait()
            throw error
        }
        let changes = restored.changes == 0 ? "" : ", plus \(restored.changes) later changes"
        let backup = FetchedBackup(
            path: path, title: "\(name) of \(archive.target.title)\(changes)", moment: restored.moment, token: Self.token(files))
        events.log("fetched \(backup.title)  \(ProgressLog.seconds(Clock.monotonic() - began))")
        do { try enrollment?.wait() } catch {
            backup.remove()
            throw error
        }
        return backup
    }

    private static func token(_ files: [OperatorBundleFile]) -> String {
        files.first { $0.name == OperatorBundleFile.ledger }.flatMap { Ledger(text: String(decoding: $0.bytes, as: UTF8.self)) }?.token
            ?? ""
    }

    // MARK: A machine that is no operator's yet

    /// An operator who was admitted by another one has no authorities and needs none.
    var hasOperatorIdentity: Bool {
        ClusterCAs.areOnThisMachine(directory) || FileSystem.mayExist(ClusterCAs.operatorDirectory(directory) + "/agent.crt")
    }

    private func restoreCAs(_ files: [OperatorBundleFile]) throws {
        guard !hasOperatorIdentity else { return }
        guard let archive = CAArchive(files) else {
            let why =
                files.contains { $0.name == OperatorBundleFile.encryptedCAs }
                ? "the CAs in the backup are encrypted to a different key" : "the backup contains no CAs"
            return events.log("\(why): new CAs will be created, and every client will need new certificates")
        }
        try archive.install(in: directory, of: command.inventory.name)
        events.log("restored the CAs of \(command.inventory.name) from the backup to \(directory.pki)")
    }

    /// Nil when this command enrolls nobody.
    private func beginEnrollment(_ files: [OperatorBundleFile]) throws -> BackgroundWork? {
        // For a cluster that this machine knows, hosts may be off and are then left out. New hosts must all be there.
        let isNew = !hasOperatorIdentity || command.values.isSet("to")
        try restoreCAs(files)
        return isNew ? BackgroundWork("enrollment") { try enroll() } : nil
    }

    private func enroll() throws {
        // An operator who was admitted by another one cannot admit anybody.
        guard ClusterCAs.areOnThisMachine(directory) || !hasOperatorIdentity else { return }
        let outsiders = command.inventory.hosts.filter { !isEnrolled($0) }
        guard !outsiders.isEmpty else { return }
        let names = outsiders.map(\.name)
        let enrollment = EnrollCommand(
            file: command.file, directory: directory, hosts: names, remoteShell: command.values.text("remote-shell"), release: "")
        do throws(OperationError) { _ = try enrollment.run() } catch {
            throw OperationError(
                code: error.code,
                text: "\(error.text)\nnot all of \(names.joined(separator: ", ")) could be enrolled; remove unreachable hosts from "
                    + "the inventory, or run: covey enroll")
        }
        // The agents have only just been started.
        let end = Clock.monotonic() + Self.agentNanoseconds
        while let unreachable = outsiders.first(where: { !isEnrolled($0) }) {
            guard Clock.monotonic() < end else {
                throw OperationError(text: "the agent on \(unreachable.name) is unreachable; on that host, run: journalctl -u covey-agent")
            }
            usleep(100_000)
        }
    }

    private static let agentNanoseconds: UInt64 = 30_000_000_000

    /// The host's agent answers, and our authority issued its certificate.
    private func isEnrolled(_ host: Inventory.Host) -> Bool {
        var probe = HandshakeProbe(trustedCA: directory.pki + "/agent-ca.crt", certificate: "", key: "", usesHTTP2: true)
        probe.timeout = 1_000_000_000
        // If this fails, the enrollment explains why.
        return ClusterCAs.areOnThisMachine(directory)
            && (try? probe.handshake(host.address, HostRecord.defaultPort, name: host.address, confirmed: false)) != nil
    }
}
