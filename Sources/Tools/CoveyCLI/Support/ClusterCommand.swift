// The frame of every command that works on an inventory's hosts. It reads the inventory, finds the cluster's state directory, and runs the
// command with an operator session.

import Advice
import CLI
import Crypto
import IO
import Inventory
import Linux
import Operations
import Primitives
import Rules

struct ClusterCommand: Sendable {
    let name: String
    /// The arguments without the inventory.
    let words: [String]
    let values: OptionValues
    /// The inventory file as it is written, and as the newest record on this machine reads it.
    let source: InventoryDocument
    let file: InventoryFile
    let directory: StateDirectory

    init(name: String, words: [String], values: OptionValues, file: InventoryFile) throws(OperationError) {
        self.name = name
        self.words = words
        self.values = values
        source = file.document
        directory = try StateDirectory(values.text("state-dir"), of: file.inventory)
        self.file = try directory.resolving(file)
        self.file.addRoutes(directory)
    }

    var inventory: Inventory { file.inventory }

    /// Whether the command has this boolean option, and it is set.
    func flag(_ name: String) -> Bool { values.option(name) != nil && values.bool(name) }

    var isDryRun: Bool { flag("dry-run") || !text("save-plan").isEmpty }

    func overrides() throws(OperationError) -> SafetyCheckOverrides {
        guard values.option("override") != nil else { return SafetyCheckOverrides() }
        do throws(SafetyCheckOverrides.UsageError) {
            return try SafetyCheckOverrides(values.list("override"), reason: values.text("reason"))
        } catch { throw OperationError(.usage, text: error.text) }
    }

    /// The same command with the inventory file as it is now.
    func reloaded() throws(OperationError) -> ClusterCommand {
        let current: InventoryFile
        do { current = try InventoryFile.read(file.path) } catch { throw OperationError(.usage, text: "\(error)") }
        return try ClusterCommand(name: name, words: words, values: values, file: current)
    }

    // MARK: The cluster's UID

    static func newUID() -> String { Hexadecimal.encode(SecureRandom.bytes(16)) }

    var uid: String { get throws(OperationError) { try directory.uid(of: file) } }

    /// Writes `given`, or a new UID, into an inventory file that has none. Refuses if another cluster of this name is known here.
    func withUID(_ given: String?) throws(OperationError) -> ClusterCommand {
        if let uid = inventory.uid {
            guard let given, given != uid else { return self }
            throw OperationError(.refused, text: "\(file.path) describes cluster \(uid), not \(given).")
        }
        guard directory.uid == nil || directory.uid == given else { throw directory.missingUID(in: file) }
        let uid = given ?? Self.newUID()
        do {
            let files = OperatorFiles(inventoryPath: file.path, directory: directory)
            try files.replaceInventory(file.document, with: try file.document.withUID(uid))
        } catch { throw OperationError(error) }
        TerminalOutput.error("added metadata.uid \(uid) to \(file.path); commit it wherever you keep the file\n")
        return try reloaded()
    }

    // MARK: Members

    func memberHosts() throws(OperationError) -> [Inventory.Host] { try directory.memberHosts(file) }

    /// The client URLs of `memberHosts()`.
    func memberEndpoints() throws(OperationError) -> [String] { try memberHosts().map(\.clientURL) }

    // MARK: Failures

    /// Prints the failure, and returns its exit code.
    func reportingFailureSync(_ body: () throws(OperationError) -> Int32) -> Int32 {
        do throws(OperationError) { return try body() } catch { return report(error) }
    }

    func report(_ failure: OperationError) -> Int32 { CommandFailure.report(failure, of: name) }
}

extension Subcommand {
    typealias ClusterHandler = @Sendable (ClusterCommand, OperatorSession) async throws(OperationError) -> Int32
    /// Returns an exit code if the command needs no inventory, and otherwise nil.
    typealias StandaloneHandler = @Sendable (ParsedCommand) -> Int32?

    /// A command that contacts the agents.
    static func onCluster(
        _ definition: Command, unusedOptions: [UnusedOptionCheck] = [], alone: @escaping StandaloneHandler = { _ in nil },
        _ act: @escaping ClusterHandler
    ) -> Subcommand {
        onInventory(definition, unusedOptions: unusedOptions, alone: alone) { $0.run(act) }
    }

    /// A command that needs only the inventory and the state directory. It can open a session later, with `run`.
    static func onInventory(
        _ definition: Command, unusedOptions: [UnusedOptionCheck] = [], alone: @escaping StandaloneHandler = { _ in nil },
        _ act: @escaping @Sendable (ClusterCommand) -> Int32
    ) -> Subcommand {
        Subcommand(definition, unusedOptions: unusedOptions) { typed in
            if let code = alone(typed) { return code }
            let takesInventory = typed.command.arguments == CommonOptions.inventory
            // `covey restore --to` also names an inventory.
            let other = typed.command.name == "restore" && typed.values.isSet("to") ? typed.values.text("to") : nil
            let given = other ?? (takesInventory ? typed.arguments.first : nil)
            if let given, typed.values.isSet("file") {
                TerminalOutput.problem("the inventory is given twice: \(typed.values.text("file")) and \(given)", of: typed.name)
                return 2
            }
            let file: InventoryFile
            do throws(InventoryFile.Failure) { file = try InventoryFile.read(given ?? typed.values.text("file")) } catch {
                return reportUnreadableInventory(error, isNamed: given != nil || typed.values.isSet("file"))
            }
            do throws(OperationError) {
                let words = takesInventory ? [] : typed.arguments
                let command = try ClusterCommand(name: typed.name, words: words, values: typed.values, file: file)
                let code = Remedy.fileInUse.withValue(command.file.path) { act(command) }
                let isCompleted = !TerminalOutput.hasReportedProblem && !command.isDryRun
                // A pipeline's identity is prepared in a directory of its own, which must not replace the operator's.
                let isForOthers = typed.name == "operator accept" && typed.values.isSet("state-dir")
                if isCompleted, !isForOthers, commandsWithContext.contains(typed.name) { command.registerContext() }
                return code
            } catch {
                return CommandFailure.report(error, of: typed.name)
            }
        }.locatingCluster
    }

    /// After one of these has succeeded, this machine manages the cluster.
    private static let commandsWithContext = ["apply", "host enroll", "inventory pull", "operator accept"]

    /// Returns the exit code.
    static func reportUnreadableInventory(_ error: InventoryFile.Failure, isNamed: Bool) -> Int32 {
        let isMissing = !isNamed && !FileSystem.mayExist(Remedy.defaultFile)
        TerminalOutput.problem(
            isMissing ? "there is no \(Remedy.defaultFile) here, and no context is selected.\n\(ClusterLocation.advice)" : "\(error)")
        return 2
    }
}
