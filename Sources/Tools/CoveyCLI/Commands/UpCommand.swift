// `covey up`: runs a cluster on this machine until Ctrl-C. Each host is a directory with a real agent, so every other command works on it.

import Advice
import CLI
import Crypto
import Glibc
import IO
import Inventory
import JSON
import Linux
import Operations
import Primitives
import Rules

extension Subcommand {
    static let up = Subcommand(
        Command(
            "up", CommonOptions.inventory, "run a cluster on this machine until Ctrl-C",
            description: """
                Runs an agent for each host of an inventory with `supervisor: processes`, and needs no root. The first run creates the
                cluster, and later runs start it with its data. Without an inventory, it writes STATE-DIR/local.yaml: three members,
                a spare host and backups. Change the cluster like any other, from another shell.
                """,
            options: [
                CommonOptions.localFile, CommonOptions.state,
                Option("timeout", .duration, default: "1m0s", "How long to wait for all members to become healthy."),
                Option(
                    "status-page", .text,
                    "ADDRESS:PORT to serve the status page on. Default: 127.0.0.1:\(StatusPageFeed.defaultPort), or a free port; "
                        + "or off."),
            ])
    ) { typed in
        do { return try UpCommand(typed).run() } catch let error as InventoryFile.Failure {
            return reportUnreadableInventory(error, isNamed: true)
        } catch {
            return CommandFailure.report(error, of: "up")
        }
    }
}

private struct UpCommand {
    private let command: ClusterCommand
    private var events: ProgressLog { ProgressLog(command.inventory) }

    init(_ typed: ParsedCommand) throws {
        let named = typed.arguments + (typed.values.isSet("file") ? [typed.values.text("file")] : [])
        guard named.count < 2 else { throw OperationError(.usage, text: "the inventory is given twice: \(named[1]) and \(named[0])") }
        let file = try InventoryFile.read(named.first ?? Self.defaultInventory(in: typed.values.text("state-dir")))
        guard file.inventory.supervisor == .processes else {
            throw OperationError(
                .refused, text: "\(file.path) is for hosts with systemd; a cluster on this machine needs spec.supervisor: processes")
        }
        guard Set(file.inventory.hosts.map(\.address)).count == file.inventory.hosts.count else {
            throw OperationError(.refused, text: "each host in \(file.path) needs an address of its own, such as 127.0.0.11, for its agent")
        }
        command = try ClusterCommand(name: typed.name, words: [], values: typed.values, file: file)
    }

    private static func defaultInventory(in stateDirectory: String) throws -> String {
        // The file of another kind of cluster is not what this command means.
        if try FileSystem.exists(Remedy.defaultFile), try InventoryFile.read(Remedy.defaultFile).inventory.supervisor == .processes {
            return Remedy.defaultFile
        }
        let path = stateDirectory + "/local.yaml"
        guard try !FileSystem.exists(path) else { return path }
        var text = StarterInventory(name: "local", addresses: [], uid: ClusterCommand.newUID()).text
        if let backups = ValidatedPath(StateDirectory.absolute(stateDirectory + "/local-backups")) {
            try FileSystem.makeDirectories(backups.description)
            text += "  backup:\n    targets: {disk: \(backups.yaml)}\n"
        } else {
            TerminalOutput.error("! backups are off, because the path of \(stateDirectory) has blanks or special characters\n")
        }
        try FileSystem.makeDirectories(stateDirectory)
        try FileSystem.write(Array(text.utf8), to: path, mode: 0o644)
        return path
    }

    func run() throws -> Int32 {
        let command = try command.withUID(nil)
        try command.directory.create()
        let lock: StateDirectoryLock
        do throws(StateDirectoryLock.Failure) { lock = try StateDirectoryLock(command.directory.lock) } catch {
            switch error {
            case .held(let pid): throw OperationError(.locked, text: "cluster \(command.inventory.name) is already up (pid \(pid))")
            case .system(let error): throw error
            }
        }
        let agents = LocalAgents(command)
        try agents.prepare()
        defer { agents.stop() }
        try agents.start()
        try agents.waitUntilListening()
        let context = command.registerContext()
        try bootstrapIfNeeded(command)
        try serve(command, agents, context: context)
        events.log("stopping; the same command starts the cluster again with its data")
        _ = consume lock
        return 0
    }

    /// An existing cluster is left as it is, even if it was decommissioned.
    private func bootstrapIfNeeded(_ command: ClusterCommand) throws {
        let record = try OperatorFiles(inventoryPath: command.file.path, directory: command.directory).knownRecord()
        guard
            record?.activeMembership == nil
                || record?.openOperation?.kind == ApplyProcedure.kind && record?.membership?.generation ?? 0 <= 1,
            record?.endedTimelines.allSatisfy({ $0.clusterId == 0 }) != false
        else { return }
        func run(_ words: String...) throws -> ChildProcess.Outcome {
            let options = ["-f", command.file.path, "--state-dir", command.values.text("state-dir"), "--soak", "0s"]
            return try DependentCommand.run(words + options)
        }
        var outcome = try run("apply")
        // An earlier run was killed during the bootstrap.
        if outcome == .exited(5) { outcome = try run("op", "resume") }
        guard outcome == .exited(0) else {
            throw OperationError(text: "the cluster was not created; the agents' logs are in \(command.directory.localHost(""))")
        }
    }

    private func serve(_ command: ClusterCommand, _ agents: LocalAgents, context: String?) throws {
        let loop = try EventLoop()
        // Must come before any thread is created, because threads inherit the blocked signals.
        let signals = try SignalHandler(loop, [SIGTERM, SIGINT, SIGHUP]) { _ in loop.stop() }
        let observer = ClusterObserver(try command.reloaded().file, command.directory)
        let memberHTTP = try observer.httpClient(on: loop)
        let reader = try observer.reader()
        var page: String?
        if case let address = command.values.text("status-page"), address != "off" {
            let feed = StatusPageFeed(loop, memberHTTP, observer, reader: try observer.reader(), source: "covey up")
            do throws(StatusPageFeed.Refusal) { try feed.listen(address, .thisMachine) } catch {
                throw OperationError(.refused, text: "--status-page \(address): \(error.text)")
            }
            feed.begin()
            page = feed.address
        }
        let (events, end) = (events, Clock.monotonic() + UInt64(clamping: command.values.duration("timeout")))
        Task { [page] in
            var (memory, reporter) = (LastKnownStatus(), WaitReporter(since: Clock.monotonic()))
            while true {
                let report: ClusterReport
                do { report = try await observer.observe(reader, &memory) } catch {
                    events.log("not ready: \(OperationError(error).text)")
                    return Self.printInstructions(command, [], context: context, page: page)
                }
                let state = "\(report.votersHealthy) of \(report.voters) members are healthy"
                let isReady = report.votersHealthy == report.voters
                if isReady || Clock.monotonic() >= end {
                    events.log(isReady ? "ready: \(state)" : "not ready: \(state); see: \(Remedy.show(.status))")
                    return Self.printInstructions(command, report.rows.filter(\.isMember).map(\.host), context: context, page: page)
                }
                if let line = reporter.line(state, at: Clock.monotonic()) { events.log(line) }
                // Only the end of the process cancels this.
                try? await Task.sleep(for: .milliseconds(200))
            }
        }
        agents.supervise(on: loop)
        loop.run()
        memberHTTP.stop()
        _ = consume signals
    }

    private static func printInstructions(_ command: ClusterCommand, _ members: [Inventory.Host], context: String?, page: String?) {
        let environment = ClientEnvironment(
            command.inventory, TLSCredentials(toMembersOf: command.inventory, in: command.directory.client), members)
        if TerminalOutput.isJSONMode.isSet {
            TerminalOutput.json([
                "cluster": .string(command.inventory.name), "context": context.map { .string($0) } ?? .null,
                "page": page.map { .string($0) } ?? .null, "variables": environment.json,
            ])
        }
        let selection =
            context.map { Remedy.useContext($0).description }
            ?? "eval \"$(\(Remedy.show(.clientEnvironment(inventory: command.file.path))))\""
        TerminalOutput.data(
            """

              dashboard  \(page ?? Remedy.show(.statusPage).description)
              endpoints  \(environment.endpoints)
              inventory  \(command.file.path)
              hosts      \(command.directory.localHost(""))

              In another shell:
                \(selection)
                \(Remedy.client(.firstWrite))
                \(Remedy.show(.status))

              Ctrl-C stops it; the same command starts it again with its data.

            """)
    }
}
