// `covey backup-worker CLUSTER`: the process that takes a cluster's backups on this host, as the same user as the server. It needs
// the inventory in effect, the certificate for members that every host has, and the credentials of the targets. It exits when the
// inventory changes, and the agent starts it again.

import AgentAPI
import Backup
import BackupModel
import CLI
import Compatibility
import CoveyClient
import Crypto
import Glibc
import Inventory
import Linux
import Operations
import Planner
import Primitives
import YAML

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
        let outcome = Outcome()
        Task {
            let code = await work()
            outcome.code.withLock { $0 = code }
            kill(getpid(), SIGTERM)
        }
        _ = signals.wait()
        BackupRunner.cleanUp(directories.backups(cluster))
        return outcome.code.withLock { $0 }
    }

    private final class Outcome: Sendable { let code = Mutex<Int32>(0) }

    /// Works until the inventory changes.
    private func work() async -> Int32 {
        let path = directories.inventory(cluster)
        do {
            let inventory = try InventoryFile.read(path).inventory
            guard let backupSettings = inventory.backup else { return 0 }
            let settings = try settings(inventory, backupSettings)
            try FileSystem.makeDirectories(settings.directory)
            let began = text(path)
            let task = Task { await runBackups(settings) }
            while text(path) == began { try await Task.sleep(nanoseconds: 5_000_000_000) }
            task.cancel()
            return 0
        } catch {
            logError("\(error)")
            return 1
        }
    }

    /// Members may not be running yet, or may not admit anybody.
    private func runBackups(_ settings: BackupRunner.Settings) async {
        var last = ""
        while !Task.isCancelled {
            do throws(ArchiveError) {
                let work = try await BackupRunner.start(settings) { logError($0) }
                await work.run()
            } catch {
                if "\(error)" != last { logError("\(error)") }
                last = "\(error)"
            }
            // Cancelled, the loop ends.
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
        let configuration = directories.configuration(cluster)
        var host = String(decoding: text(directories.hostNameFile(cluster)), as: UTF8.self)
        // Agents of earlier releases leave no name. The member has the same one.
        if host.isEmpty, case .text(let member)? = (try? YAMLNode.parse(text(configuration + "/server.yaml")))?["name"]?.scalar {
            host = member
        }
        guard !host.isEmpty, let binary = MemberProcess.installedBinary() else {
            throw ConfigurationError(
                description: "\(directories.hostNameFile(cluster)) does not contain this host's name; restart the agent")
        }
        var settings = BackupRunner.Settings(
            cluster: cluster, backupSettings: backupSettings, host: host, endpoints: inventory.voters.map(\.clientURL),
            tls: TLSCredentials(toMembersOf: inventory, in: configuration + "/client").tls,
            directory: directories.backups(cluster), binary: binary, coveyVersion: ReleaseVersion.covey,
            inventoryDigest: inventory.digest.hex, inventoryGeneration: inventory.generation)
        settings.login = try login()
        settings.operatorFiles = { operatorFiles }
        return settings
    }

    /// The current contents of the files.
    private var operatorFiles: [OperatorBundleFile] {
        let files = [
            (OperatorBundleFile.inventory, directories.inventory(cluster)), (OperatorBundleFile.ledger, directories.ledgerCopy(cluster)),
        ]
        let caSet = CARole.allCases.map { ($0.bundle, directories.tls(cluster) + "/" + $0.bundle) }
        let encryptedCAs = [(OperatorBundleFile.encryptedCAs, directories.encryptedCAs(cluster))]
        return (files + caSet + encryptedCAs).compactMap { name, path in
            let bytes = text(path)
            return bytes.isEmpty ? nil : OperatorBundleFile(name, bytes)
        }
    }

    /// Reads `USER:PASSWORD`, which is needed when the cluster has users.
    private func login() throws -> ClientConfiguration.Credentials? {
        let path = "\(directories.configurations)/backup/\(cluster).login"
        // The directory may be closed to this user. If a login is needed after all, the member rejects the backup, which is reported.
        guard FileSystem.isAccessible(path) else { return nil }
        let file = try FileSystem.readWithMode(path)
        guard file.mode & 0o077 == 0 else {
            throw ConfigurationError(description: "\(path) is readable by other users; run: chmod 600 \(path)")
        }
        let line = String(decoding: file.bytes.prefix { $0 != 0x0a }, as: UTF8.self)
        guard let colon = line.firstIndex(of: ":") else { throw ConfigurationError(description: "\(path): expected USER:PASSWORD") }
        return .init(user: String(line[..<colon]), password: String(line[line.index(after: colon)...]))
    }
}
