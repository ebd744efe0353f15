// All commands of the program, found by their first words.

import CLI
import Compatibility
import Glibc

package struct VerbTree: Sendable {
    /// The definition, for help, manual pages and completion.
    package let command: Command
    private let verbs: [Verb]

    package init(_ verbs: [Verb]) {
        self.verbs = verbs
        command = Command("covey", "<command>", "run and operate etcd-compatible clusters", commands: verbs.map(\.command))
    }

    /// The exit code; nil when the words are none of these commands.
    package func run(_ words: [String]) -> Int32? {
        guard let first = words.first, verbs.contains(where: { $0.name == first }) else { return nil }
        do throws(CommandLineFailure) {
            switch try CommandLineParser(command, prefixMatching: false, isStrict: true).parse(words) {
            case .run(var typed):
                Self.findStateFolder(&typed.values)
                Output.isForPrograms.set(typed.values.asJSON)
                if let complaint = complaint(typed) { return complain(complaint, typed.path) }
                let code = verb(typed.path)?.run?(typed)
                if let code { Output.end(typed.name, code) }
                return code
            case .help(let path, let command):
                let usage = GroupedUsage(root: self.command, version: ProgramVersion.covey, apiVersion: ProgramVersion.etcd)
                Output.data(usage.text(path, command))
                return 0
            case .unknownHelpTopic: return nil
            }
        } catch {
            Output.isForPrograms.set(Self.wantJSON(words))
            if case .badFlag(_, let path, _) = error { return complain("\(error)", path) }
            return complain("\(error)", [])
        }
    }

    /// Of a command line that cannot be read.
    private static func wantJSON(_ words: [String]) -> Bool {
        ["-ojson", "-o=json", "--output=json"].contains(where: words.contains)
            || zip(words, words.dropFirst()).contains { ["-o", "--output"].contains($0) && $1 == "json" }
    }

    /// People who manage a cluster from many folders can name the one with its authorities once.
    private static func findStateFolder(_ values: inout OptionValues) {
        guard values.option("state-dir") != nil, !values.isSet("state-dir"), let place = unsafe getenv("COVEY_STATE_DIR") else { return }
        let text = unsafe String(cString: place)
        if !text.isEmpty { values.set("state-dir", .text(text), from: .environment) }
    }

    /// What was typed but would have no effect; nil when everything counts.
    package func complaint(_ typed: ParsedCommand) -> String? { verb(typed.path)?.complaint(typed) }

    private func verb(_ path: [String]) -> Verb? {
        var (found, below): (Verb?, [Verb]) = (nil, verbs)
        for name in path {
            found = below.first { $0.name == name }
            below = found?.verbs ?? []
        }
        return found
    }

    private func complain(_ text: String, _ path: [String]) -> Int32 {
        let command = path.joined(separator: " ")
        Output.problem(command.isEmpty ? "covey: \(text)" : text, of: command)
        Output.end(command, 2)
        return 2
    }
}
