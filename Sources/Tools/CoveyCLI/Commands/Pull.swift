// `covey inventory pull`: replaces an outdated inventory file with the inventory that is in effect.

import CLI
import IO
import Inventory
import JSON
import Linux
import Operations

extension Subcommand {
    static let pull = Subcommand.onCluster(
        Command(
            "pull", CommonOptions.inventory, "replace the inventory file with the inventory that is in effect",
            description: "Shows the difference, and keeps the old file as FILE.bak. Hooks are not fetched, because they run locally. "
                + "A machine with CA keys also gets those that have been rotated since.",
            options: CommonOptions.standard)
    ) { command, session throws(OperationError) in
        let (path, old) = (command.file.path, command.source)
        let current = try await session.withRotatedCAs()
        let pulled = try await current.pull()
        if case let view = await current.reader.observe(.hosts), view.records.isEmpty {
            try current.coordinator.checking { if pulled == nil { try view.checkRecordIsKnown() } }
            current.console.log("! no host has confirmed this; it is the last inventory that this machine has seen")
        }
        let difference = pulled.map { lineDifference(from: old.text, to: $0.text) } ?? []
        if command.values.asJSON {
            TerminalOutput.json([
                "file": .string(path), "isChanged": .bool(pulled != nil), "difference": .array(difference.map { .string($0) }),
            ])
        }
        guard pulled != nil else {
            TerminalOutput.data("\(path) is the inventory that is in effect\n")
            return 0
        }
        TerminalOutput.data(difference.map { $0 + "\n" }.joined())
        TerminalOutput.data("\(path) is now the inventory that is in effect; the old file is \(path).bak\n")
        if !old.inventory.hooks.isEmpty { TerminalOutput.data("Copy spec.hooks from the old file to keep your hooks.\n") }
        return 0
    }

    private static func lineDifference(from old: String, to new: String) -> [String] {
        let difference = new.split(separator: "\n").difference(from: old.split(separator: "\n"))
        return (difference.removals + difference.insertions).map { change in
            switch change {
            case .remove(_, let line, _): "- \(line)"
            case .insert(_, let line, _): "+ \(line)"
            }
        }
    }
}

extension OperatorSession {
    /// Replaces the inventory file after saving it as FILE.bak. Nil if it is already the one in effect.
    func pull() async throws(OperationError) -> InventoryDocument? {
        try await coordinator.pull { old in try FileSystem.write(Array(old.text.utf8), to: coordinator.file + ".bak", mode: 0o600) }
    }
}
