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
    var moment: Moment
    /// The token of the incarnation from which the backup comes; empty when unknown.
    var token: String

    func remove() { unsafe unlink(path) }
}

struct BackupFetch {
    let command: FleetCommand
    private let events: EventLines
    private var folder: StateFolder { command.folder }

    init(_ command: FleetCommand) {
        self.command = command
        events = EventLines(command.inventory)
    }

    /// Whether the arguments ask for a backup in a target instead of a snapshot file.
    static func isMeant(_ command: FleetCommand) -> Bool {
        // An argument that names an existing file means that file.
        if let word = command.words.first, word != "latest", FileSystem.exists(word) { return false }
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
        if case .suspect(let why) = chain.base.state { events.tell("this backup is suspect: \(why)") }
        let files = try archive.operatorFiles(of: chain.base, with: identities)
        try FileSystem.makeDirectories(folder.root)
        let name = chain.base.name.short
        let path = "\(folder.root)/backup-\(name)-\(Hexadecimal.encode(SecureRandom.bytes(4))).db"
        // The hosts get their identity while the backup is on its way.
        let enrolment = isForAll ? try beginEnrolment(files) : nil
        let began = Clock.monotonic()
        let restored: BackupArchive.Restored
        do throws(ArchiveError) {
            restored = try archive.restore(chain, with: identities, to: path) { (_, _) throws(ArchiveError) in
                if enrolment?.hasFailed == true { throw .givenUp }
            }
        } catch {
            // When that has failed, it says why.
            try enrolment?.wait()
            throw error
        }
        let changes = restored.changes == 0 ? "" : ", plus \(restored.changes) later changes"
        let backup = FetchedBackup(
            path: path, title: "\(name) of \(archive.target.title)\(changes)", moment: restored.moment, token: Self.token(files))
        events.tell("fetched \(backup.title)  \(EventLines.seconds(Clock.monotonic() - began))")
        do { try enrolment?.wait() } catch {
            backup.remove()
            throw error
        }
        return backup
    }

    private static func token(_ files: [BundledFile]) -> String {
        files.first { $0.name == BundledFile.ledger }.flatMap { Ledger(text: String(decoding: $0.bytes, as: UTF8.self)) }?.token ?? ""
    }

    // MARK: A machine that is no operator's yet

    /// An operator who was admitted by another one has no authorities and needs none.
    var isOperators: Bool {
        FleetAuthorities.areHere(folder) || FileSystem.exists(FleetAuthorities.operatorFolder(folder) + "/agent.crt")
    }

    private func takeAuthorities(_ files: [BundledFile]) throws {
        guard !isOperators else { return }
        guard let archive = AuthorityArchive(files) else {
            let why =
                files.contains { $0.name == BundledFile.sealedAuthorities }
                ? "the CAs in the backup are encrypted to a different key" : "the backup contains no CAs"
            return events.tell("\(why): new CAs will be created, and every client will need new certificates")
        }
        try archive.place(in: folder, of: command.inventory.name)
        events.tell("restored the CAs of \(command.inventory.name) from the backup to \(folder.pki)")
    }

    /// Nil when this command enrolls nobody.
    private func beginEnrolment(_ files: [BundledFile]) throws -> WorkBeside? {
        // For a cluster that this machine knows, hosts may be off and are then left out. New hosts must all be there.
        let isNew = !isOperators || command.values.isSet("to")
        try takeAuthorities(files)
        return isNew ? WorkBeside("enrolment") { try enroll() } : nil
    }

    private func enroll() throws {
        // An operator who was admitted by another one cannot admit anybody.
        guard FleetAuthorities.areHere(folder) || !isOperators else { return }
        let strangers = command.inventory.hosts.filter { !isOurs($0) }
        guard !strangers.isEmpty else { return }
        let names = strangers.map(\.name)
        let order = EnrollCommand(
            file: command.file, folder: folder, hosts: names, through: command.values.text("remote-shell"), release: "")
        do throws(FleetFailure) { _ = try order.run() } catch {
            throw FleetFailure(
                code: error.code,
                text: "\(error.text)\nnot all of \(names.joined(separator: ", ")) could be enrolled; remove unreachable hosts from "
                    + "the inventory, or run: covey enroll")
        }
        // The agents have only just been started.
        let end = Clock.monotonic() + Self.agentNanoseconds
        while let silent = strangers.first(where: { !isOurs($0) }) {
            guard Clock.monotonic() < end else {
                throw FleetFailure(text: "the agent on \(silent.name) is unreachable; on that host, run: journalctl -u covey-agent")
            }
            usleep(100_000)
        }
    }

    private static let agentNanoseconds: UInt64 = 30_000_000_000

    /// The host's agent answers, and our authority issued its certificate.
    private func isOurs(_ host: Inventory.Host) -> Bool {
        var probe = HandshakeProbe(trustedCA: folder.pki + "/agent-ca.crt", certificate: "", key: "", speaksHTTP2: true)
        probe.limit = 1_000_000_000
        // If this fails, the enrolment explains why.
        return FleetAuthorities.areHere(folder)
            && (try? probe.shake(host.address, HostRecord.defaultPort, name: host.address, confirmed: false)) != nil
    }
}
