// Parses command lines as etcdctl does (cobra and pflag). Sub-commands may be shortened to any unambiguous prefix. Flags and
// arguments mix freely, and `--` ends the flags. `-abc` means -a -b -c, or -a with the value bc. Every command accepts the global
// options.

package struct ParsedCommand: Sendable {
    /// The full command names below the root; empty for the root itself.
    package var path: [String]
    package var command: Command
    package var values: OptionValues
    package var arguments: [String]
    /// The number of positional arguments before `--`; nil if there was no `--`.
    package var argumentsBeforeDashes: Int?

    package var name: String { path.joined(separator: " ") }
}

package enum CommandLineFailure: Error, Sendable, CustomStringConvertible {
    /// The argument is not a sub-command of `root`. Suggestions are in definition order.
    case unknownCommand(String, root: String, suggestions: [String])
    /// An unknown flag or an invalid value. The command's usage is shown with the message.
    case badFlag(message: String, path: [String], command: Command)

    package var description: String {
        switch self {
        case .unknownCommand(let word, let root, let suggestions):
            "unknown command \(GoStrconv.quote(word)) for \(GoStrconv.quote(root))"
                + (suggestions.isEmpty
                    ? "" : "\n\nDid you mean this?\n" + suggestions.map { "\t\($0)\n" }.joined())
        case .badFlag(let message, _, _): message
        }
    }

    /// etcd's tools exit with 1 for every failure. Covey's own commands exit with 2 for an unknown command.
    package func exitCode(isStrict: Bool) -> Int32 {
        if case .unknownCommand = self, isStrict { 2 } else { 1 }
    }
}

package enum CommandLineResult: Sendable {
    case run(ParsedCommand)
    /// The user asked for help, or named a group without a sub-command: help on stdout, exit 0.
    case help(path: [String], command: Command)
    case unknownHelpTopic([String])
}

/// Parses one command line against a tree of commands. `root.options` are the global options.
package struct CommandLineParser: Sendable {
    package var root: Command
    package var prefixMatching: Bool

    /// Whether an unknown sub-command is an error at any depth. Otherwise, as in cobra, it shows the help of its group.
    package var isStrict: Bool

    package init(_ root: Command, prefixMatching: Bool, isStrict: Bool = false) {
        self.root = root
        self.isStrict = isStrict
        self.prefixMatching = prefixMatching
    }

    package func parse(_ words: [String]) throws(CommandLineFailure) -> CommandLineResult {
        var path: [String] = []
        var command = root
        var rest = words
        while let (index, word) = firstWord(rest, for: command, at: path), let next = child(of: command, named: word) {
            rest.remove(at: index)
            path.append(next.name)
            command = next
        }
        if path == ["help"], !rest.contains("--help"), !rest.contains("-h") {
            return isStrict ? try parse(rest + ["--help"]) : help(about: rest)
        }
        if isStrict, let (_, word) = firstWord(rest, for: command, at: path) {
            try rejectUnknownSubcommand(word, asSubcommandOf: command, at: path)
        }
        if path.isEmpty, let (_, word) = firstWord(rest, for: root, at: []) {
            throw .unknownCommand(word, root: root.name, suggestions: suggestions(for: word))
        }
        var flags = PflagParser(options: options(of: command, at: path))
        do {
            try flags.read(rest)
        } catch {
            throw .badFlag(message: error.message, path: path, command: command)
        }
        // A command group has no positional arguments. One can only get here after `--`; strict mode reports it as an unknown sub-command.
        if isStrict, !command.runnable, let word = flags.words.first {
            try rejectUnknownSubcommand(word, asSubcommandOf: command, at: path)
        }
        if flags.values.bool("help") || !command.runnable { return .help(path: path, command: command) }
        if let count = command.argumentCount, flags.words.count != count {
            throw .badFlag(message: "accepts \(count) arg(s), received \(flags.words.count)", path: path, command: command)
        }
        let missing = command.options.filter { $0.required && !flags.values.isSet($0.name) }
        if !missing.isEmpty {
            let names = missing.map(\.name).sorted().map(GoStrconv.quote).joined(separator: ", ")
            throw .badFlag(message: "required flag(s) \(names) not set", path: path, command: command)
        }
        return .run(
            ParsedCommand(
                path: path, command: command, values: flags.values, arguments: flags.words,
                argumentsBeforeDashes: flags.wordsBeforeDashes))
    }

    /// Throws unless `word` can be a positional argument. If the command takes both sub-commands and arguments, a word that resembles a
    /// sub-command is treated as a typo.
    private func rejectUnknownSubcommand(_ word: String, asSubcommandOf command: Command, at path: [String]) throws(CommandLineFailure) {
        let names = command.commands.filter { !$0.hidden }.map(\.name)
        if command.commands.isEmpty { return }
        let similar = TypoSuggestions.intended(by: word, among: names)
        let isPath = word.contains(".") || word.contains("/")
        if command.runnable, !command.arguments.isEmpty, similar.isEmpty || isPath { return }
        throw .unknownCommand(
            word, root: ([root.name] + path).joined(separator: " "), suggestions: similar.isEmpty && !path.isEmpty ? names : similar)
    }

    /// All options that a command accepts, its own first.
    private func options(of command: Command, at path: [String]) -> [Option] {
        let own = (path.isEmpty ? [] : command.options) + command.sharedOptions
        let help = Option("help", .bool, shorthand: "h", "help for \(command.name)")
        let inherited = root.inheritedOptions(along: path)
        return own + inherited.filter { option in !own.contains { $0.name == option.name } } + [help]
    }

    private func help(about words: [String]) -> CommandLineResult {
        var path: [String] = []
        var command = root
        for word in words where !word.hasPrefix("-") {
            guard let next = child(of: command, named: word) else {
                if path.isEmpty { return .unknownHelpTopic(words) }
                break
            }
            path.append(next.name)
            command = next
        }
        return .help(path: path, command: command)
    }

    /// The first argument that is neither a flag nor a flag's value. An unknown flag is assumed to take a value.
    private func firstWord(_ words: [String], for command: Command, at path: [String]) -> (Int, String)? {
        let known = options(of: command, at: path)
        var i = 0
        while i < words.count {
            let word = words[i]
            if word == "--" { return nil }
            if word.hasPrefix("--") {
                let name = word.dropFirst(2)
                let takesNext = !word.contains("=") && known.first { $0.name == name }?.isBool != true
                i += takesNext ? 2 : 1
            } else if word.hasPrefix("-") {
                let takesNext =
                    word.count == 2 && known.first { $0.shorthand == word.last }?.isBool != true
                i += takesNext ? 2 : 1
            } else if word.isEmpty {
                i += 1
            } else {
                return (i, word)
            }
        }
        return nil
    }

    private func child(of command: Command, named word: String) -> Command? {
        let exact = command.commands.first { $0.name == word || $0.aliases.contains(word) }
        if exact != nil || !prefixMatching { return exact }
        let similar = command.commands.filter {
            !$0.hidden && ($0.name.hasPrefix(word) || $0.aliases.contains { $0.hasPrefix(word) })
        }
        return similar.count == 1 ? similar[0] : nil
    }

    private func suggestions(for word: String) -> [String] {
        TypoSuggestions.nearest(to: word, among: root.commands.filter { !$0.hidden }.map(\.name))
    }
}

package enum TypoSuggestions {
    /// Names within two edits of what was typed, or that start with it, in the order given.
    package static func nearest(to word: String, among names: [String]) -> [String] {
        let typed = word.lowercased()
        return names.filter { name in
            let candidate = name.lowercased()
            return candidate.hasPrefix(typed) || distance(typed, candidate) <= 2
        }
    }

    /// Sets of interchangeable verbs, used to suggest a command when the user types a synonym of its name.
    private static let synonyms: [Set<String>] = [
        ["add", "create", "make", "new", "now", "save", "take"], ["list", "ls"], ["del", "delete", "prune", "remove", "revoke", "rm"],
        ["describe", "get", "show"],
    ]

    /// Synonyms of what was typed if there are any, and otherwise the nearest names.
    package static func intended(by word: String, among names: [String]) -> [String] {
        let same = names.filter { name in synonyms.contains { $0.contains(word) && $0.contains(name) } }
        return same.isEmpty ? nearest(to: word, among: names) : same
    }

    /// The Levenshtein distance between the two strings.
    package static func distance(_ a: String, _ b: String) -> Int {
        let a = Array(a.utf8)
        let b = Array(b.utf8)
        var row = Array(0...b.count)
        for (i, x) in a.enumerated() {
            var diagonal = row[0]
            row[0] = i + 1
            for (j, y) in b.enumerated() {
                let above = row[j + 1]
                row[j + 1] = x == y ? diagonal : 1 + min(diagonal, above, row[j])
                diagonal = above
            }
        }
        return row[b.count]
    }
}
