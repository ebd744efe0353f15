// Finds the cluster that a command is about. Every command uses the first of these:
//
//  1. the inventory on its command line
//  2. the context that --context names, or else COVEY_CONTEXT, unless that contradicts the next
//  3. cluster.yaml in the working directory
//  4. the context that `covey context use` has selected
//  5. on a host, the cluster that it belongs to

import Advice
import CLI
import Glibc
import Inventory
import Linux
import Operations
import Rules

package struct ClusterLocation: Sendable {
    package var inventory: String
    /// Nil for the default.
    package var stateDirectory: String?
    /// The context, if `covey context use` has selected it.
    var selected: String?

    static let option = Option("context", .text, "The cluster, by its name in `covey context ls`. Can also be set with COVEY_CONTEXT.")

    /// Nil if nothing points to a cluster.
    package static func find(inventory: String? = nil, context: String? = nil) throws -> ClusterLocation? {
        let contexts = Contexts()
        func location(of inventory: String) -> ClusterLocation {
            // Printed advice names only the inventory, and must work from any directory. Broken contexts must not block a named file.
            let known = bestEffort { try contexts?.all() }??.first { $0.inventory == StateDirectory.absolute(inventory) }?.stateDirectory
            return ClusterLocation(inventory: inventory, stateDirectory: known.flatMap { FileSystem.mayExist($0) ? $0 : nil })
        }
        func location(named name: String) throws -> ClusterLocation {
            guard let found = try contexts?.named(name) else { throw OperationError(.usage, text: "contexts need HOME to be set") }
            guard try FileSystem.exists(found.inventory) else {
                throw OperationError(
                    .usage,
                    text: "\(found.inventory), the inventory of context \(name), is gone. Restore it from version control, or copy "
                        + "/etc/covey/NAME/cluster.yaml from a host.\nIf the cluster no longer exists: \(Remedy.removeContext(name))"
                )
            }
            return ClusterLocation(inventory: found.inventory, stateDirectory: found.stateDirectory)
        }
        if let inventory {
            guard context == nil else { throw OperationError(.usage, text: "specify either --context or an inventory, not both") }
            return location(of: inventory)
        }
        if let context { return try location(named: context) }
        if let name = ProcessEnvironment["COVEY_CONTEXT"] {
            let found = try location(named: name)
            // The variable is easily forgotten, and so is the directory. Either mistake would change the wrong cluster.
            guard FileSystem.isAccessible(Remedy.defaultFile), StateDirectory.absolute(Remedy.defaultFile) != found.inventory else {
                return found
            }
            throw OperationError(
                .usage,
                text: "COVEY_CONTEXT selects \(found.inventory), but this directory has another \(Remedy.defaultFile).\n"
                    + "Add --context \(name), or to use this directory's cluster, run: unset COVEY_CONTEXT")
        }
        if FileSystem.isAccessible(Remedy.defaultFile) { return location(of: Remedy.defaultFile) }
        if let name = try contexts?.currentName() {
            var found = try location(named: name)
            found.selected = name
            return found
        }
        let hosted = hostInventories()
        return hosted.count == 1 ? ClusterLocation(inventory: hosted[0]) : nil
    }

    /// Where a restore writes the inventory of the clone that it creates on the hosts of another file.
    package static func clonePath(for path: String) -> String {
        (path.hasSuffix(".yaml") ? String(path.dropLast(5)) : path) + "-clone.yaml"
    }

    /// The file of a rehearsal has the original's UID and the clone's hosts, so it describes neither.
    package func checkIsNotOfRehearsal() throws(OperationError) {
        let path = Self.clonePath(for: inventory)
        // The command that needs one of the files reports why it is unreadable.
        guard let clone = try? InventoryFile.read(path).inventory, let own = try? InventoryFile.read(inventory).inventory,
            clone.uid != own.uid, Set(own.voters.map(\.peerURL)).isSubset(of: clone.hosts.map(\.peerURL))
        else { return }
        throw OperationError(
            .usage,
            text: "the hosts in \(inventory) run a clone, whose inventory is \(path). See: \(Remedy.show(.status).command(file: path))\n"
                + "If the clone no longer exists, delete \(path)")
    }

    /// Only root and the server's user can read the directory, so other users are treated like those of any other machine.
    private static func hostInventories() -> [String] {
        let base = "/etc/covey"
        let clusters = (bestEffort { try FileSystem.names(in: base) } ?? []).filter { FileSystem.isAccessible("\(base)/\($0)/ledger.json") }
        return clusters.sorted().map { "\(base)/\($0)/\(Remedy.defaultFile)" }
    }

    /// Why no cluster was found, and what to do.
    package static var advice: String {
        if case let hosted = hostInventories(), hosted.count > 1 {
            return "This host has several clusters. Add one of: " + hosted.map { "-f \($0)" }.joined(separator: ", ")
        }
        return FileSystem.isAccessible("/etc/covey") && geteuid() != 0
            ? "To use this host's cluster, run the command with sudo. Otherwise: \(Remedy.show(.contexts))"
            : "Name a cluster with -f FILE or --context NAME (\(Remedy.show(.contexts))), or describe a new one: "
                + Remedy.writeInventory.description
    }

    /// Sets the command's inventory and state directory, unless its command line has them.
    static func apply(to command: inout ParsedCommand) throws {
        if command.values.option("state-dir") != nil, !command.values.isSet("state-dir"), let path = ProcessEnvironment["COVEY_STATE_DIR"] {
            command.values.set("state-dir", .text(path), from: .environment)
        }
        let values = command.values
        guard values.option(option.name) != nil else { return }
        // `covey restore --to` also names an inventory.
        let target = command.command.name == "restore" && values.option("to") != nil && values.isSet("to") ? values.text("to") : nil
        let argument = command.command.arguments == "[INVENTORY]" ? command.arguments.first : nil
        let given = target ?? argument ?? (values.isSet("file") ? values.text("file") : nil)
        guard let found = try find(inventory: given, context: values.isSet(option.name) ? values.text(option.name) : nil) else { return }
        let isAboutBackups = ["restore", "backup", "kit"].contains { command.name.contains($0) }
        if !isAboutBackups { try found.checkIsNotOfRehearsal() }
        if let name = found.selected, StandardStreams.isTerminal(STDERR_FILENO) { TerminalOutput.error("context: \(name)\n") }
        if given == nil { command.values.set("file", .text(found.inventory), from: .environment) }
        if let path = found.stateDirectory, values.option("state-dir") != nil, !values.isSet("state-dir") {
            command.values.set("state-dir", .text(path), from: .environment)
        }
    }
}
