// One command: its definition and its code. The parser, help, manual pages and completion all use the same definition.

import CLI
import Operations

package struct Subcommand: Sendable {
    /// Returns the exit code.
    package typealias Run = @Sendable (ParsedCommand) -> Int32

    private let definition: Command
    private let unusedOptions: [UnusedOptionCheck]
    let subcommands: [Subcommand]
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
