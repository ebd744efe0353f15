// The text that `--help` and invalid arguments show. Until 3.6 etcdctl had a layout of its own; 3.6 changed its indentation from
// tabs to two spaces. Since 3.7 it uses the common layout, with the commands under headings and the global options on a page of
// their own.

import CLI
import Compatibility
import EtcdToolSupport

struct CtlHelp {
    let root: Command
    let release: EmulatedRelease
    let console: ToolConsole

    private static let sections: [(heading: String, commands: Set<String>)] = [
        ("Key-value commands", ["compaction", "del", "get", "lease", "put", "txn", "watch"]),
        ("Cluster maintenance commands", ["alarm", "defrag", "downgrade", "endpoint", "member", "move-leader", "snapshot"]),
        ("Concurrency commands", ["elect", "lock"]), ("Authentication commands", ["auth", "role", "user"]),
        ("Utility commands", ["check", "completion", "help", "make-mirror", "options", "version"]),
    ]

    /// Adapts the command tree to 3.7, whose top-level help has sections and points to each group's own help.
    static func inSections(_ root: Command) -> Command {
        var root = root
        for i in root.commands.indices {
            let name = root.commands[i].name
            root.commands[i].section = sections.first { $0.commands.contains(name) }?.heading ?? ""
            if name == "put" { root.commands[i].description = "\n" + root.commands[i].description }
            guard !root.commands[i].commands.isEmpty, name != "snapshot" else { continue }
            root.commands[i].description = root.commands[i].summary
            root.commands[i].summary += ". Use `\(root.name) \(name) --help` to see subcommands"
        }
        return root
    }

    private var isCommonLayout: Bool { release.version == .v3_7 }

    private var ownLayout: LegacyEtcdctlHelpFormatter {
        LegacyEtcdctlHelpFormatter(
            root: root, version: CtlVersion.shown(root.name, release), apiVersion: release.reportedVersion.name,
            margin: release.version == .v3_6 ? "  " : "\t")
    }

    private var commonLayout: CobraHelpFormatter {
        var usage = CobraHelpFormatter(root: root)
        usage.sections = CtlHelp.sections.map(\.heading)
        usage.omitsGlobalOptions = true
        return usage
    }

    var globalOptions: String { "The following options can be passed to any command:\n\n" + commonLayout.globals }

    func show(_ path: [String], _ command: Command) {
        defer {
            if path.isEmpty, !console.isEtcdctl {
                console.line("Without --endpoints, the cluster is that of --inventory FILE, --context NAME or ./cluster.yaml.")
            }
        }
        guard isCommonLayout else { return console.out(ownLayout.text(path, command)) }
        console.out(commonLayout.help(path, command))
        console.line("Use \"\(root.name) options\" for a list of global command-line options (applies to all commands).")
    }

    func explain(_ failure: CommandLineFailure) {
        console.errorLine("Error: \(failure)")
        switch failure {
        case .unknownCommand:
            console.errorLine("Run '\(root.name) --help' for usage.")
            if !console.isEtcdctl { return console.errorLine("") }
            // 3.5 prints the message twice.
            if release.reportedVersion == .v3_5 { console.errorLine("Error: \(failure)") }
        case .badFlag(let message, let path, let command):
            guard console.isEtcdctl else {
                let full = ([root.name] + path).joined(separator: " ")
                return console.errorLine("Run '\(full) --help' for usage.")
            }
            if isCommonLayout { return console.errorLine(commonLayout.text(path, command)) }
            console.out(ownLayout.text(path, command))
            console.errorLine(release.reportedVersion == .v3_5 ? "\nError: \(message)" : "")
        }
    }
}

enum CtlVersion {
    /// The version in the output of `help` and `version`. Under etcdctl's name, this is the emulated etcd release.
    static func shown(_ name: String, _ release: EmulatedRelease) -> String {
        name == "etcdctl" ? "\(release.reportedVersion.release)" : ReleaseVersion.covey
    }
}
