// The etcd release whose etcdctl and etcdutl are emulated. Commands, flags, tables and messages differ between releases, and scripts are
// written for one of them.
//
//     --compatibility-version 3.6    exactly that release's commands, output and errors
//     auto, the default              accepts the commands and flags of all releases; the output matches the release of the member
//
// The variables ETCDCTL_COMPATIBILITY_VERSION and ETCDUTL_COMPATIBILITY_VERSION set a default for the flag.

import CLI
import Compatibility

package struct EmulatedRelease: Sendable, Equatable {
    /// The chosen release; nil for `auto`.
    package let version: CompatibilityVersion?
    /// Whether the binary was invoked as etcdctl or etcdutl. Help then lists only what that tool has.
    package let usesEtcdName: Bool

    package init(_ level: CompatibilityVersion?, isEtcds: Bool) {
        self.version = level
        self.usesEtcdName = isEtcds
    }

    /// The release whose help is shown and that `version` reports.
    package var reportedVersion: CompatibilityVersion { version ?? .standard }

    // MARK: Commands and options by release

    /// Options that were added in release `first`, and are rejected when an older one is emulated. With `auto` they are accepted, but
    /// hidden from the help of etcdctl and etcdutl, which is that of 3.5.
    package func since(_ first: CompatibilityVersion, _ options: Option...) -> [Option] {
        options.compactMap { option in
            guard has(first...CompatibilityVersion.newest) else { return nil }
            var option = option
            option.hidden = option.hidden || !lists(first)
            return option
        }
    }

    package func since(_ first: CompatibilityVersion, _ commands: Command...) -> [Command] {
        commands.compactMap { command in
            guard has(first...CompatibilityVersion.newest) else { return nil }
            var command = command
            command.hidden = command.hidden || !lists(first)
            return command
        }
    }

    /// Options that were removed after release `last`.
    package func until(_ last: CompatibilityVersion, _ options: Option...) -> [Option] {
        has(CompatibilityVersion.all[0]...last) ? options : []
    }
    package func until(_ last: CompatibilityVersion, _ commands: Command...) -> [Command] {
        has(CompatibilityVersion.all[0]...last) ? commands : []
    }

    /// Commands that only Covey has.
    package func coveyOnly(_ commands: Command...) -> [Command] {
        commands.map { command in
            var command = command
            command.hidden = usesEtcdName
            return command
        }
    }

    private func has(_ levels: ClosedRange<CompatibilityVersion>) -> Bool { version.map(levels.contains) ?? true }
    private func lists(_ first: CompatibilityVersion) -> Bool { version != nil || !usesEtcdName || first <= CompatibilityVersion.standard }

    // MARK: Choosing

    /// The `--compatibility-version` option. Callers hide it when the binary is invoked as etcdctl or etcdutl, which do not have it.
    package static func option(hidden: Bool) -> Option {
        Option(
            optionName, default: "auto", "etcd release to emulate: 3.5, 3.6, 3.7, or auto to match the member's version",
            choices: ["auto"] + CompatibilityVersion.all.map(\.name), hidden: hidden)
    }

    /// The release to emulate for members or files with these versions. The lowest one wins, as for the cluster version.
    package static func version(of versions: [String]) -> CompatibilityVersion {
        versions.compactMap { ClusterVersion($0) }.min().map(CompatibilityVersion.least(for:)) ?? .standard
    }

    private static let optionName = "compatibility-version"

    /// Determines the emulated release before the command line is parsed, because the release decides which commands and flags exist.
    package static func chosen(_ words: [String], _ variable: String?, isEtcds: Bool) throws(ToolError) -> EmulatedRelease {
        var text = variable ?? "auto"
        let flags = words.prefix { $0 != "--" }
        for (i, word) in flags.enumerated() {
            if word == "--" + optionName, i + 1 < flags.count { text = flags[i + 1] }
            if word.hasPrefix("--\(optionName)=") { text = String(word.dropFirst(optionName.count + 3)) }
        }
        if text == "auto" { return EmulatedRelease(nil, isEtcds: isEtcds) }
        guard let level = CompatibilityVersion(named: text) else {
            let known = CompatibilityVersion.all.map(\.name).joined(separator: ", ")
            throw .arguments("--\(optionName) \(GoStrconv.quote(text)): allowed are \(known) and auto")
        }
        return EmulatedRelease(level, isEtcds: isEtcds)
    }
}
