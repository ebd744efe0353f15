// The clusters that this user works with, by name, so that commands find them from any directory.
//
//     ~/.config/covey/contexts/NAME    where the cluster's inventory and state directory are
//     ~/.config/covey/current          the name of the context that `covey context use` has selected

import Advice
import Inventory
import JSON
import Linux
import Operations
import Rules

package struct ClusterContext: Sendable, Equatable {
    package var name: String
    /// Absolute paths.
    package var inventory: String
    package var stateDirectory: String
}

package struct Contexts: Sendable {
    private let directory: String

    /// Nil for a user without a home directory.
    package init?() {
        guard let base = ProcessEnvironment["XDG_CONFIG_HOME"] ?? ProcessEnvironment["HOME"].map({ $0 + "/.config" }) else { return nil }
        directory = base + "/covey"
    }

    private func path(_ name: String) -> String { "\(directory)/contexts/\(name)" }

    package func all() throws -> [ClusterContext] {
        // Other names are those of unfinished writes.
        try FileSystem.namesIfExists(in: directory + "/contexts").filter(isPlainName).map { name in
            // Invalid JSON is reported below.
            let (bytes, file) = (try FileSystem.read(path(name)), path(name))
            guard let json = try? JSONValue(parsing: bytes), let inventory = json["inventory"]?.string,
                let state = json["stateDirectory"]?.string
            else { throw OperationError(.usage, text: "\(file) is damaged; remove it: \(Remedy.removeContext(name))") }
            return ClusterContext(name: name, inventory: inventory, stateDirectory: state)
        }
    }

    package func named(_ name: String) throws -> ClusterContext {
        if let context = try all().first(where: { $0.name == name }) { return context }
        throw OperationError(.usage, text: "there is no context \(name); see: \(Remedy.show(.contexts))")
    }

    package func currentName() throws -> String? {
        try FileSystem.readIfExists(directory + "/current").map { String(decoding: $0, as: UTF8.self).filter { !$0.isWhitespace } }
    }

    package func use(_ name: String) throws {
        try FileSystem.write(Array((try named(name).name + "\n").utf8), to: directory + "/current", mode: 0o600)
    }

    package func remove(_ name: String) throws {
        if try !isPlainName(name) || !FileSystem.exists(path(name)) { _ = try named(name) }
        if try currentName() == name { try FileSystem.remove(directory + "/current") }
        try FileSystem.remove(path(name))
    }

    /// Returns the name of the cluster's context, and creates one if there is none. Only the very first becomes the current one.
    /// With `isTemporary`, an existing context keeps its state directory, unless that is gone.
    @discardableResult
    package func register(_ file: InventoryFile, stateDirectory: String, isTemporary: Bool) throws -> String {
        let (inventory, state, known) = (StateDirectory.absolute(file.path), StateDirectory.absolute(stateDirectory), try all())
        let live = known.filter { FileSystem.mayExist($0.inventory) }
        // A copy of the file, or an older one, gets no context of its own.
        let existing = live.first { context in
            context.inventory == inventory
                || context.stateDirectory == state
                    && bestEffort { try InventoryFile.read(context.inventory) }?.inventory.uid == file.inventory.uid
        }
        if let existing, existing.stateDirectory == state || isTemporary && FileSystem.mayExist(existing.stateDirectory) {
            return existing.name
        }
        let isTaken = live.contains { $0.name == file.inventory.name }
        let name =
            existing?.name
            ?? (isTaken ? "\(file.inventory.name.prefix(31))-\(file.inventory.uid?.prefix(8) ?? "new")" : file.inventory.name)
        // The selection must not pass silently to another cluster of the same name.
        if existing == nil, known.count > 1, try currentName() == name { try FileSystem.remove(directory + "/current") }
        let json = JSONValue.object([.init("inventory", .string(inventory)), .init("stateDirectory", .string(state))])
        try FileSystem.makeDirectories(directory + "/contexts")
        try FileSystem.write(Array(PrettyJSON.text(json).utf8), to: path(name), mode: 0o600)
        if known.allSatisfy({ $0.name == name }) { try use(name) }
        return name
    }
}
