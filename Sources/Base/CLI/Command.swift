// Describes a command and its sub-commands as data. Parsing returns the chosen command path ("endpoint status"), the options and the
// arguments; the caller dispatches to its own handlers.

package struct Command: Sendable {
    package var name: String
    package var aliases: [String]
    /// The arguments in the usage line: `[options] <key> [range_end]`.
    package var arguments: String
    package var summary: String
    package var description: String
    package var options: [Option]
    /// Options that all sub-commands of this group inherit.
    package var sharedOptions: [Option] = []
    /// The sub-commands. Typo suggestions list them in this order; help sorts them by name.
    package var commands: [Command]
    package var hidden: Bool
    /// Whether the command can be run itself. False for a group that only contains sub-commands.
    package var runnable: Bool
    /// The heading under which help lists this command; empty for the default heading.
    package var section = ""
    /// The exact number of positional arguments that the parser enforces; nil to leave the check to the handler.
    package var argumentCount: Int?

    package init(
        _ name: String, _ arguments: String = "", _ summary: String = "", aliases: [String] = [],
        description: String = "", options: [Option] = [], commands: [Command] = [], hidden: Bool = false
    ) {
        self.name = name
        self.aliases = aliases
        self.arguments = arguments
        self.summary = summary
        self.description = description
        self.options = options
        self.commands = commands
        self.hidden = hidden
        self.runnable = commands.isEmpty
    }

    /// The visible sub-commands, sorted by name.
    package var visibleCommands: [Command] { commands.filter { !$0.hidden }.sorted { $0.name < $1.name } }

    /// Returns the sub-command at `path`, without matching aliases or prefixes.
    package func find(_ path: [String]) -> Command? {
        var command = self
        for name in path {
            guard let next = command.commands.first(where: { $0.name == name }) else { return nil }
            command = next
        }
        return command
    }

    /// The options that the command at `path` inherits: the root's options, then the shared options of each parent group.
    package func inheritedOptions(along path: [String]) -> [Option] {
        var inherited = options
        var command = self
        for name in path {
            inherited += command.sharedOptions
            guard let next = command.commands.first(where: { $0.name == name }) else { break }
            command = next
        }
        return inherited
    }

    /// All visible leaf commands with their paths relative to this command, sorted by path.
    package func leaves(_ prefix: [String] = []) -> [(path: [String], command: Command)] {
        var found: [(path: [String], command: Command)] = []
        for command in commands where !command.hidden {
            if command.commands.isEmpty {
                found.append((prefix + [command.name], command))
            } else {
                found += command.leaves(prefix + [command.name])
            }
        }
        return found.sorted { $0.path.joined(separator: " ") < $1.path.joined(separator: " ") }
    }
}
