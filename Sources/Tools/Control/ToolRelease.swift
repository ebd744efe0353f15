// The release whose etcdctl and etcdutl we imitate. Each release line of etcd has tools of its own: commands and flags came and
// went, and tables and texts differ. Scripts are written for one of them.
//
//     --api-level 3.6         the tool of that release: what it has, what it prints, how it refuses
//     auto, the default       takes what any of them takes; answers look as those of the tool that came with the member asked
//
// The variable ETCDCTL_API_LEVEL (ETCDUTL_API_LEVEL) says the same for every call.

import CLI
import Compatibility

package struct ToolRelease: Sendable, Equatable {
    /// The chosen release; nil for none in particular.
    package let level: Level?
    /// Whether the program was called by the name of etcd's tool. Then help lists only what that tool has.
    package let isEtcds: Bool

    package init(_ level: Level?, isEtcds: Bool) {
        self.level = level
        self.isEtcds = isEtcds
    }

    /// The release whose help is shown and that `version` reports.
    package var shownLevel: Level { level ?? .usual }

    // MARK: What a release has

    /// Options that were added in a release. Older releases refuse them. When no release is chosen they are accepted, but under
    /// etcd's name the help, which is that of 3.5, does not list them.
    func since(_ first: Level, _ options: Option...) -> [Option] {
        options.compactMap { option in
            guard has(first...Level.newest) else { return nil }
            var option = option
            option.hidden = option.hidden || !lists(first)
            return option
        }
    }

    func since(_ first: Level, _ commands: Command...) -> [Command] {
        commands.compactMap { command in
            guard has(first...Level.newest) else { return nil }
            var command = command
            command.hidden = command.hidden || !lists(first)
            return command
        }
    }

    /// Commands or options that this release was the last to have.
    func until(_ last: Level, _ options: Option...) -> [Option] { has(Level.all[0]...last) ? options : [] }
    func until(_ last: Level, _ commands: Command...) -> [Command] { has(Level.all[0]...last) ? commands : [] }

    /// Commands that only Covey has.
    func ours(_ commands: Command...) -> [Command] {
        commands.map { command in
            var command = command
            command.hidden = isEtcds
            return command
        }
    }

    private func has(_ levels: ClosedRange<Level>) -> Bool { level.map(levels.contains) ?? true }
    private func lists(_ first: Level) -> Bool { level != nil || !isEtcds || first <= Level.usual }

    // MARK: Choosing

    /// Hidden under etcd's names, because etcd's tools do not have it.
    static func option(hidden: Bool) -> Option {
        Option(
            optionName, default: "auto", "release of etcd whose tool this is: 3.5, 3.6, 3.7, or auto, which follows the member",
            choices: ["auto"] + Level.all.map(\.name), hidden: hidden)
    }

    private static let optionName = "api-level"

    /// Finds the release before anything is parsed, because it decides what can be parsed.
    static func chosen(_ words: [String], _ variable: String?, isEtcds: Bool) throws(CtlFailure) -> ToolRelease {
        var text = variable ?? "auto"
        let flags = words.prefix { $0 != "--" }
        for (i, word) in flags.enumerated() {
            if word == "--" + optionName, i + 1 < flags.count { text = flags[i + 1] }
            if word.hasPrefix("--\(optionName)=") { text = String(word.dropFirst(optionName.count + 3)) }
        }
        if text == "auto" { return ToolRelease(nil, isEtcds: isEtcds) }
        guard let level = Level(named: text) else {
            let known = Level.all.map(\.name).joined(separator: ", ")
            throw .arguments("--\(optionName) \(GoText.quote(text)): allowed are \(known) and auto")
        }
        return ToolRelease(level, isEtcds: isEtcds)
    }
}
