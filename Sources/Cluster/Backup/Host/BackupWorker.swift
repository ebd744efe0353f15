// `covey backup-worker CLUSTER`: the process that takes a cluster's backups on this host, as the same user as the server. It needs
// the inventory in effect, the certificate for members that every host has, and the credentials of the targets. It exits when the
// inventory, its signing key or its login changes, and the agent starts it again.

import AgentProtocol
import Backup
import BackupModel
import Compatibility
import Glibc
import IO
import Inventory
import Linux
import Operations
import Protobuf
import Rules

package struct BackupWorker: Sendable {
    package static let subcommandName = "backup-worker"

    package let directories: AgentPaths
    package let cluster: String

    package init(directories: AgentPaths, cluster: String) {
        self.directories = directories
        self.cluster = cluster
    }

    /// `parent`: 0 when systemd ends this process.
    package func run(parent: Int32) -> Int32 {
        guard isPlainName(cluster) else {
            TerminalOutput.error("covey \(Self.subcommandName): missing cluster name\n")
            return 2
        }
        if parent > 0 && !SupervisedProcess.endWithParent(parent, SIGTERM) { return 1 }
        let signals = StopSignalWaiter()
        signal(SIGPIPE, SIG_IGN)
        // The worker notices changed files by itself.
        signal(SIGHUP, SIG_IGN)
        BackupRunner.cleanUp(directories[cluster].backups)
        let outcome = Outcome()
        Task {
            let code = await work()
            outcome.code.withLock { $0 = code }
            kill(getpid(), SIGTERM)
        }
        _ = signals.wait()
        BackupRunner.cleanUp(directories[cluster].backups)
        return outcome.code.withLock { $0 }
    }

    private final class Outcome: Sendable { let code = Mutex<Int32>(0) }

    private final class CurrentRunner: Sendable { let runner = Mutex<BackupRunner?>(nil) }

    /// Works until the inventory changes.
    private func work() async -> Int32 {
        let path = directories[cluster].inventory
        let watched = [path, directories[cluster].backupSigner, directories[cluster].loginFile]
        do {
            let began = watched.map(text)
            let inventory = try InventoryFile.read(path).inventory
            guard let backupSettings = inventory.backup else { return 0 }
            var settings = try settings(inventory, backupSettings)
            // A target that has failed would otherwise be tried again only minutes after its credentials were repaired.
            let directory = FileSystem.parent(of: directories[cluster].loginFile)
            let unreadable = backupSettings.targets.map { $0.credentials ?? "\(directory)/\($0.name)" }.filter { text($0).isEmpty }
            settings.isOutdated = { watched.map(text) != began || unreadable.contains { !text($0).isEmpty } }
            try FileSystem.makeDirectories(settings.directory)
            let current = CurrentRunner()
            let task = Task { [settings] in await runBackups(settings, current) }
            // A runner cannot end while a target hangs, but the process can.
            while !settings.isOutdated(), current.runner.withLock({ $0?.hasTimelineEnded }) != true {
                try await Task.sleep(nanoseconds: 5_000_000_000)
            }
            task.cancel()
            return 0
        } catch {
            logError("\(error)")
            return 1
        }
    }

    /// The members may not be running yet, or may not admit clients.
    private func runBackups(_ settings: BackupRunner.Settings, _ current: CurrentRunner) async {
        var last = ""
        while !Task.isCancelled {
            do throws(ArchiveError) {
                let work = try await BackupRunner.start(settings) { logError($0) }
                current.runner.withLock { $0 = work }
                await work.run()
                current.runner.withLock { $0 = nil }
            } catch {
                if "\(error)" != last { logError("\(error)") }
                last = "\(error)"
            }
            // Cancellation ends the loop.
            try? await Task.sleep(nanoseconds: 5_000_000_000)
        }
    }

    private func logError(_ text: String) { TerminalOutput.error("\(cluster): \(text)\n") }

    private func text(_ path: String) -> [UInt8] {
        // The file may be missing for a moment while it is being replaced; then it has changed.
        bestEffort { try FileSystem.read(path) } ?? []
    }

    private struct ConfigurationError: Error, CustomStringConvertible { var description: String }

    private func settings(_ inventory: Inventory, _ backupSettings: BackupSettings) throws -> BackupRunner.Settings {
        let host = String(decoding: text(directories[cluster].hostNameFile), as: UTF8.self)
        guard !host.isEmpty, let binary = MemberProcess.installedBinary() else {
            throw ConfigurationError(
                description: "\(directories[cluster].hostNameFile) does not contain this host's name; restart the agent")
        }
        inventory.routeToOwnPorts(of: host)
        let paths = directories[cluster]
        var settings = BackupRunner.Settings(
            cluster: cluster, uid: String(decoding: try FileSystem.read(paths.uidFile), as: UTF8.self),
            try BackupCredentials(try FileSystem.read(paths.backupSigner), source: paths.backupSigner), backupSettings: backupSettings,
            host: host, endpoints: inventory.voters.map(\.clientURL),
            tls: TLSCredentials(toMembersOf: inventory, in: directories[cluster].client).tls,
            directory: directories[cluster].backups, binary: binary, coveyVersion: ReleaseVersion.covey,
            inventoryDigest: inventory.digest.hex, inventoryGeneration: inventory.generation)
        settings.login = try directories[cluster].login(on: LinuxDisk()).map { .init(user: $0.user, password: $0.password) }
        let credentials = TLSCredentials(toMembersOf: inventory, in: paths.client)
        let members = inventory.hosts.map { MemberClient(host: $0, address: $0.address, credentials: credentials) }
        settings.clocks = { names in await Self.clocks(of: members.filter { names.contains($0.host.name) }) }
        settings.operatorFiles = { operatorFiles }
        settings.signedRecord = { try FileSystem.read(paths.recordCopy) }
        settings.record = { try LocalRecord($0, timeline: $1) }
        settings.origin = { id in
            guard let ledger = Ledger(text: String(decoding: text(paths.ledgerCopy), as: UTF8.self)), ledger.timeline.clusterId == id else {
                return nil
            }
            return (BackupTimestamp(seconds: ledger.bootstrapped), ledger.branch)
        }
        return settings
    }

    private static func clocks(of members: [MemberClient]) async -> ClockComparison.Offsets {
        let offsets = await members.concurrentMap { member -> ClosedRange<Int64>? in
            let requested = BackupTimestamp(nanoseconds: Int64(Clock.wall()))
            // A member that does not respond has no vote.
            guard let second = try? await member.clock() else { return nil }
            let received = BackupTimestamp(nanoseconds: Int64(Clock.wall()))
            return ClockComparison.offset(ofSecond: second, requested: requested, received: received)
        }
        return Dictionary(uniqueKeysWithValues: zip(members.map(\.host.name), offsets)).compactMapValues(\.self)
    }

    /// The current contents of the files.
    private var operatorFiles: [OperatorBundleFile] {
        let files = [
            (OperatorBundleFile.inventory, directories[cluster].inventory), (OperatorBundleFile.ledger, directories[cluster].ledgerCopy),
            (OperatorBundleFile.uid, directories[cluster].uidFile), (OperatorBundleFile.record, directories[cluster].recordCopy),
        ]
        let caSet = CARole.allCases.map { ($0.bundle, directories[cluster].tls + "/" + $0.bundle) }
        let encryptedCAs = [(OperatorBundleFile.encryptedCAs, directories[cluster].encryptedCAs)]
        return (files + caSet + encryptedCAs).compactMap { name, path in
            let bytes = text(path)
            return bytes.isEmpty ? nil : OperatorBundleFile(name, bytes)
        }
    }
}

extension LocalRecord {
    /// Nil unless the signed record describes the timeline with this cluster ID.
    package init?(_ signed: [UInt8], timeline: UInt64) throws {
        let record = try ClusterRecord(payload: AgentPB.SignedRecord(decoding: signed).payload)
        guard let membership = record.membership, membership.timeline.clusterId == timeline else { return nil }
        self.init(signed: signed, sharedCAs: record.sharedCAs, secret: "\(record.origin) \(membership.token)") { stored in
            // What cannot be decoded has no revocations.
            guard let other = try? ClusterRecord(payload: AgentPB.SignedRecord(decoding: stored).payload) else { return false }
            return !UndoneAccessChanges(in: record, accordingTo: [other]).isEmpty
        }
    }
}
