// Runs members as child processes of the agent. A file records which should run, so that an agent that was killed (its members end
// with it) starts them again.

import AgentProtocol
import Glibc
import IO
import Inventory
import JSON
import Linux
import Rules

package final class ProcessBackend: ServiceBackend {
    private struct Service {
        var isEnabled = false
        var isMasked = false
        /// The server was started by hand, or was enabled when the agent began.
        var isWanted = false
        var process: SupervisedProcess?
        var exit: SupervisedProcess.Exit?
        var startedAt: UInt64 = 0
        var startAt: UInt64 = 0
        var killAt: UInt64 = 0
        var restarts: UInt32 = 0
        var policy = RestartPolicy()
        /// The position in the log file at which the last started server began.
        var logStart: Int64 = 0
    }

    package let name = "processes"
    private let directories: AgentPaths
    private let binary: String
    private var services: [String: Service] = [:]
    private var backups: [String: SupervisedProcess] = [:]
    private static let stopLimit: UInt64 = 90_000_000_000

    package init(_ directories: AgentPaths, binary: String) throws(SystemError) {
        self.directories = directories
        self.binary = binary
        // Without the file, no server was ever enabled here. An unreadable one is an error, because it may record a masked server.
        guard let bytes = try FileSystem.readIfExists(file) else { return }
        // Invalid JSON is reported below.
        guard let members = (try? JSONValue(parsing: bytes))?.members else { throw SystemError("parse", file, code: EBADMSG) }
        for member in members {
            var service = Service()
            service.isEnabled = member.value["enabled"]?.bool ?? false
            service.isMasked = member.value["masked"]?.bool ?? false
            service.isWanted = service.isEnabled && !service.isMasked
            services[member.name] = service
        }
    }

    private var file: String { directories.state + "/services\(directories.instance.suffix).json" }

    private func save() throws(SupervisorError) {
        let json = JSONValue.object(
            services.sorted { $0.key < $1.key }.map { name, service in
                .init(
                    name,
                    .object([.init("enabled", .bool(service.isEnabled)), .init("masked", .bool(service.isMasked))]))
            })
        do throws(SystemError) {
            try FileSystem.makeDirectories(directories.state)
            try FileSystem.write(Array(PrettyJSON.text(json).utf8), to: file, mode: 0o600)
        } catch { throw SupervisorError(description: "\(error)") }
    }

    package func state(_ cluster: String) throws(SupervisorError) -> AgentPB.UnitState {
        reap(cluster)
        let service = services[cluster] ?? Service()
        var state = AgentPB.UnitState(
            restarts: service.restarts, isEnabled: service.isEnabled, isMasked: service.isMasked)
        if let process = service.process {
            state.active = service.isWanted ? "active" : "deactivating"
            state.sub = service.isWanted ? "running" : "stop-sigterm"
            state.mainProcess = process.id
        } else {
            state.active = service.isWanted ? "activating" : "inactive"
            state.sub = service.isWanted ? "auto-restart" : "dead"
        }
        switch service.exit {
        case .code(let code)?: state.exitStatus = code
        case .signal(let number)?: state.exitSignal = number
        case nil: break
        }
        return state
    }

    package func needsReload(_ cluster: String) throws(SupervisorError) -> Bool { false }
    package func reload() throws(SupervisorError) {}

    package func start(_ cluster: String) throws(SupervisorError) {
        reap(cluster)
        if services[cluster]?.isMasked == true {
            throw SupervisorError(description: "the server of \(cluster) is masked on this host")
        }
        services[cluster, default: Service()].isWanted = true
        guard services[cluster]?.process == nil else { return }
        services[cluster]?.startAt = 0
        launch(cluster)
    }

    package func stop(_ cluster: String) throws(SupervisorError) {
        services[cluster]?.isWanted = false
        guard let process = services[cluster]?.process else { return }
        process.send(SIGTERM)
        services[cluster]?.killAt = Clock.monotonic() + Self.stopLimit
    }

    package func restart(_ cluster: String) throws(SupervisorError) {
        guard let process = services[cluster]?.process else { return try start(cluster) }
        services[cluster]?.isWanted = true
        services[cluster]?.startAt = 1
        process.send(SIGTERM)
    }

    package func setEnabled(_ cluster: String, _ on: Bool) throws(SupervisorError) {
        services[cluster, default: Service()].isEnabled = on
        try save()
    }

    package func setMasked(_ cluster: String, _ on: Bool) throws(SupervisorError) {
        services[cluster, default: Service()].isMasked = on
        try save()
    }

    private func log(_ cluster: String) -> String { directories[cluster].records + "/server.log" }

    package func lastErrorMessage(_ cluster: String, hasCrashed: Bool) -> String {
        LogTail.lastError(log(cluster), from: services[cluster]?.logStart ?? 0) ?? ""
    }

    package func recentLog(_ cluster: String, agent: String) throws -> [RedactedLogEntry] {
        try LogTail.lines(log(cluster)).suffix(RedactedLogEntry.countMax).map { RedactedLogEntry(serverLine: $0) }
    }

    package func isBackupWorkerRunning(_ cluster: String) throws(SupervisorError) -> Bool {
        guard let process = backups[cluster] else { return false }
        guard process.exit() == nil else {
            backups[cluster] = nil
            return false
        }
        return true
    }

    package func setBackupWorkerRunning(_ cluster: String, _ on: Bool) throws(SupervisorError) {
        guard on else {
            backups[cluster]?.send(SIGTERM)
            return
        }
        let words = ["covey", BackupWorker.subcommandName, cluster, "--root=\(directories.root)", "--parent=\(getpid())"]
        do throws(SystemError) {
            backups[cluster] = try SupervisedProcess.start(binary, words, log: directories[cluster].records + "/backup.log")
        } catch { throw SupervisorError(description: "\(error)") }
    }

    package func reboot() throws(SupervisorError) { throw SupervisorError(description: "only systemd can reboot the host") }
    package func replaceAgent(with binary: String, orElse old: String) throws(SupervisorError) {
        throw SupervisorError(description: "only systemd can replace the agent")
    }

    package func tick() {
        let now = Clock.monotonic()
        for name in services.keys.sorted() {
            reap(name)
            guard let service = services[name] else { continue }
            if let process = service.process {
                if !service.isWanted && service.killAt > 0 && now > service.killAt { process.send(SIGKILL) }
            } else if service.isWanted && now >= service.startAt {
                launch(name)
            }
        }
    }

    private func reap(_ cluster: String) {
        guard let process = services[cluster]?.process, let exit = process.exit() else { return }
        let now = Clock.monotonic()
        services[cluster]?.process = nil
        services[cluster]?.exit = exit
        guard services[cluster]?.isWanted == true else { return }
        if services[cluster]?.startAt == 1 {
            // The process was stopped for a restart.
            services[cluster]?.startAt = 0
            return launch(cluster)
        }
        let length = now - (services[cluster]?.startedAt ?? now)
        let pause = services[cluster]?.policy.delay(afterRun: length) ?? 0
        services[cluster]?.startAt = now + pause
        services[cluster]?.restarts += 1
    }

    private func launch(_ cluster: String) {
        let configuration = directories[cluster].configuration + "/server.yaml"
        // Without a readable inventory there is no configuration either, which the server reports.
        let inventory = (try? InventoryFile.read(directories[cluster].inventory))?.inventory
        let flags = ["--config-file=\(configuration)"]
        // An installed release, the system's etcd, or the agent's own binary.
        let release: String
        do throws(SystemError) { release = try FileSystem.linkTarget(directories[cluster].binaryLink) } catch {
            // Starting the packaged binary instead could be a downgrade.
            services[cluster]?.startAt = Clock.monotonic() + 10_000_000_000
            return TerminalOutput.error("covey agent: cannot start the server of \(cluster): \(error)\n")
        }
        let isOurs = inventory?.engine.binary == nil
        let words = MemberProcess.commandLine(
            (release.isEmpty || !isOurs ? [] : ["server"]) + flags, binary: release.isEmpty ? inventory?.engine.binary : release)
        LogTail.rotate(log(cluster), atBytes: 16 << 20)
        services[cluster]?.logStart = LogTail.size(log(cluster))
        do throws(SystemError) {
            let process = try SupervisedProcess.start(binary, words, log: log(cluster))
            services[cluster]?.process = process
            services[cluster]?.startedAt = Clock.monotonic()
        } catch {
            services[cluster]?.startAt = Clock.monotonic() + 1_000_000_000
            TerminalOutput.error("covey agent: \(error)\n")
        }
    }
}
