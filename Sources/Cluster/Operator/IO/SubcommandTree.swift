// Parses a command line and runs the matching command.

import CLI
import Operations

package struct SubcommandTree: Sendable {
    /// The definition, for help, manual pages and completion.
    package let command: Command
    private let subcommands: [Subcommand]

    package init(_ actions: [Subcommand]) {
        self.subcommands = actions
        command = Command("covey", "<command>", "run and operate etcd-compatible clusters", commands: actions.map(\.command))
    }

    /// The exit code; nil when the words are none of these commands.
    package func run(_ words: [String]) -> Int32? {
        guard let first = words.first, subcommands.contains(where: { $0.name == first }) else { return nil }
        do throws(CommandLineFailure) {
            switch try CommandLineParser(command, prefixMatching: false, isStrict: true).parse(words) {
            case .run(var typed):
                TerminalOutput.isJSONMode.set(typed.values.asJSON)
                if let complaint = usageError(typed) { return reportUsageError(complaint, typed.path) }
                do { try ClusterLocation.apply(to: &typed) } catch { return reportUsageError(OperationError(error).text, typed.path) }
                TerminalOutput.adaptToTerminal()
                let code = subcommand(typed.path)?.run?(typed)
                if let code { TerminalOutput.end(typed.name, code) }
                return code
            case .help(let path, let command):
                TerminalOutput.data(WrappedHelpFormatter(root: self.command).text(path, command))
                return 0
            case .unknownHelpTopic: return nil
            }
        } catch {
            TerminalOutput.isJSONMode.set(Self.wantJSON(words))
            if case .badFlag(_, let path, _) = error { return reportUsageError("\(error)", path) }
            return reportUsageError("\(error)", [])
        }
    }

    /// Whether a command line that could not be parsed asks for JSON output.
    private static func wantJSON(_ words: [String]) -> Bool {
        ["-ojson", "-o=json", "--output=json"].contains(where: words.contains)
            || zip(words, words.dropFirst()).contains { ["-o", "--output"].contains($0) && $1 == "json" }
    }

    /// The message for arguments that would have no effect; nil if there are none.
    package func usageError(_ typed: ParsedCommand) -> String? { subcommand(typed.path)?.usageError(typed) }

    private func subcommand(_ path: [String]) -> Subcommand? {
        var (found, below): (Subcommand?, [Subcommand]) = (nil, subcommands)
        for name in path {
            found = below.first { $0.name == name }
            below = found?.subcommands ?? []
        }
        return found
    }

    private func reportUsageError(_ text: String, _ path: [String]) -> Int32 {
        let command = path.joined(separator: " ")
        TerminalOutput.problem(command.isEmpty ? "covey: \(text)" : text, of: command)
        TerminalOutput.end(command, 2)
        return 2
    }
}
