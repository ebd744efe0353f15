// One command: its definition and its code. The parser, help, manual pages and completion all use the same definition.

import CLI
import Operations

package struct Subcommand: Sendable {
    /// Returns the exit code.
    package typealias Run = @Sendable (ParsedCommand) -> Int32

    private var definition: Command
    private let unusedOptions: [UnusedOptionCheck]
    private(set) var subcommands: [Subcommand]
    let run: Run?

    /// `definition` excludes the subcommands, which are `actions`. Without `run`, the command only groups others. Runnable commands take
    /// `-o json` unless `supportsJSON` is false, as for a daemon or for output in a format of its own.
    package init(
        _ definition: Command, unusedOptions: [UnusedOptionCheck] = [], actions: [Subcommand] = [], supportsJSON: Bool = true,
        run: Run? = nil
    ) {
        var definition = definition
        let isNew = !definition.options.contains { $0.name == TerminalOutput.option.name }
        if run != nil && supportsJSON && isNew { definition.options.append(TerminalOutput.option) }
        self.definition = definition
        self.unusedOptions = unusedOptions
        self.subcommands = actions
        self.run = run
    }

    package static func group(_ name: String, _ summary: String, description: String = "", _ actions: [Subcommand]) -> Subcommand {
        Subcommand(Command(name, "", summary, description: description), actions: actions)
    }

    /// A command that does something itself and also has sub-commands.
    package func with(_ actions: [Subcommand]) -> Subcommand {
        Subcommand(definition, unusedOptions: unusedOptions, actions: actions, run: run)
    }

    /// A command that finds its cluster as `ClusterLocation` describes.
    package var locatingCluster: Subcommand {
        var located = self
        located.definition.options.append(ClusterLocation.option)
        return located
    }

    /// For a command that creates an inventory or a cluster, and must not be directed at an existing one by a context.
    package var ignoringContexts: Subcommand {
        var plain = self
        plain.definition.options.removeAll { $0.name == ClusterLocation.option.name }
        return plain
    }

    /// Adds to each description the command lines that run that command. They have no leading `covey`.
    package func with(examples: [String]) -> Subcommand {
        var shown = self
        shown.add(examples.map { $0.split(separator: " ").map(String.init) }, depth: 0)
        return shown
    }

    private mutating func add(_ examples: [[String]], depth: Int) {
        let below = examples.filter { $0.dropFirst(depth).first == name }
        for index in subcommands.indices { subcommands[index].add(below, depth: depth + 1) }
        // A group shows its own examples, and the first one of each subcommand.
        let own =
            below.filter { words in !subcommands.contains { $0.name == words.dropFirst(depth + 1).first } }
            + subcommands.compactMap { subcommand in below.first { $0.dropFirst(depth + 1).first == subcommand.name } }
        guard !own.isEmpty else { return }
        definition.description +=
            (definition.description.isEmpty ? "" : "\n\n") + "Examples:" + own.map { "\n  covey " + $0.joined(separator: " ") }.joined()
    }

    /// The definition including all sub-commands.
    package var command: Command {
        var command = definition
        command.commands = subcommands.map(\.command)
        command.runnable = run != nil
        return command
    }

    var name: String { definition.name }

    /// The message for arguments that would have no effect; nil when there are none.
    func usageError(_ typed: ParsedCommand) -> String? {
        unusedOptions.lazy.compactMap { $0.violation(typed.values) }.first ?? UnusedOptionCheck.commonViolation(typed)
    }
}
