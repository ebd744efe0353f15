// `covey agent` and its sub-commands.

import CLI
import Glibc
import Host
import IO
import Inventory
import Linux
import Rules

package enum AgentSubcommands {
    /// `refusal`: why the server would refuse a configuration file.
    package static func all(refusal: @escaping @Sendable ([UInt8]) -> String?) -> [Subcommand] {
        [
            Subcommand(
                Command(
                    "agent", "", "run the per-host daemon that manages members and executes operations",
                    description: "To give a host its agent's identity, run `covey host enroll` on the operator's machine.",
                    options: [
                        root, instance,
                        Option(
                            "supervisor", .text,
                            "What supervises the members: systemd or processes. Default: systemd if the host runs it.",
                            choices: ["systemd", "processes"]),
                        Option(
                            "metrics", .text,
                            "HOST:PORT to serve /metrics on. Default: the host's address and port "
                                + "\(AgentInstance.first.metricsPort); or off."
                        ),
                        Option(
                            "status-page", .text,
                            "HOST:PORT to serve the status page on, or off. Remote access needs an operator certificate. "
                                + "Default: 127.0.0.1:\(AgentInstance.first.statusPagePort)."),
                        Option(
                            "inventory", .text,
                            "Inventory file to reconcile automatically once all hosts have the same one, or off. Default: "
                                + "/etc/covey/inventory.yaml, or inventory.INSTANCE.yaml there."),
                        Option("soak", .duration, default: "30s", "How long to wait after restarting each member."),
                        parent,
                    ]),
                actions: [install, uninstall, join, release], supportsJSON: false
            ) { typed in
                let values = typed.values
                if values.isSet("parent"), !SupervisedProcess.endWithParent(Int32(clamping: values.integer("parent")), SIGTERM) { return 1 }
                return withAgent(typed) { paths in
                    AgentDaemon.run(
                        .init(
                            directories: paths, supervisor: values.text("supervisor"), metrics: values.text("metrics"),
                            page: values.text("status-page"), inventory: values.text("inventory"),
                            soak: .nanoseconds(values.duration("soak")),
                            refusal: refusal))
                }
            },
            backups,
        ]
    }

    private static let backups = Subcommand(
        Command(
            BackupWorker.subcommandName, "CLUSTER", "take a cluster's backups on this host (started by the agent)",
            options: [root, parent], hidden: true),
        supportsJSON: false
    ) { typed in
        BackupWorker(directories: AgentPaths(root: typed.values.text("root")), cluster: typed.arguments.first ?? "").run(
            parent: Int32(clamping: typed.values.integer("parent")))
    }

    private static let root = Option("root", .text, "Root directory to prefix all paths with, as `covey up` does.")
    private static let parent = Option("parent", .integer(bits: 32), default: "0", "Exit when this process exits (PID).")

    private static let instance = Option(
        "instance", .text, default: "0", "The cluster's spec.instance, on a host with several clusters.",
        choices: AgentInstance.all.map { String($0.number) })

    /// Runs a command on the agent that its options select.
    private static func withAgent(_ typed: ParsedCommand, _ body: (AgentPaths) -> Int32) -> Int32 {
        guard let instance = Int64(typed.values.text("instance")).flatMap(AgentInstance.init(number:)) else {
            TerminalOutput.problem("--instance must be a number from 0 to \(AgentInstance.numbers.upperBound)", of: typed.name)
            return 2
        }
        return body(AgentPaths(root: typed.values.option("root") == nil ? "" : typed.values.text("root"), instance: instance))
    }

    private static let install = Subcommand(
        Command(
            "install", "", "install this binary and its systemd units on this host (as root)",
            description: """
                `covey apply` and `covey host enroll` run this over SSH. It creates the user covey and its directories, and starts nothing.
                It also replaces an earlier installation and restarts its agent; members keep running their release.
                """,
            options: [Option("dry-run", .bool, "List the files that would be written, and change nothing.")])
    ) { typed in HostInstallation.reporting(typed.name) { try HostInstallation.install(isDryRun: typed.values.bool("dry-run")) } }

    private static let uninstall = Subcommand(
        Command(
            "uninstall", "", "remove Covey and its keys from a host that has no member (as root)",
            description: "Quarantined data, backups and audit logs are kept. A package is left for the package manager to remove.",
            options: [
                instance,
                Option("uid", .text, "Refuse if the host belongs to another cluster than the one with this UID."),
                Option(
                    "abandon-member", .bool,
                    "For a host that missed its member's removal: stop its server, unless that was adopted, and keep its data."
                ),
            ])
    ) { typed in
        withAgent(typed) { paths in
            HostInstallation.reporting(typed.name) {
                try HostInstallation.uninstall(
                    paths.instance, uid: typed.values.text("uid"), abandonsMember: typed.values.bool("abandon-member"))
            }
        }
    }

    private static let join = Subcommand(
        Command(
            "join", "", "enroll this host's agent, using the command that `covey host enroll --token` printed",
            options: [
                Option("server", .text, "ADDRESS:PORT of the operator's machine.", required: true),
                Option("host", .text, "The name of this host in the inventory.", required: true),
                Option("token", .text, "The one-time token; - reads it from standard input.", required: true),
                Option("ca-pin", .text, "Fingerprint of the agent CA: sha256:...", required: true),
                Option("release", .text, "For a host enrolled with another CA or cluster: the token that `covey agent release` printed."),
                root, instance,
            ])
    ) { typed in
        let values = typed.values
        FileSystem.distrustOtherUsers()
        var token = values.text("token")
        if token == "-" {
            // Without input the token is empty, which the operator's machine rejects.
            token = String(decoding: (try? TerminalInput.read()) ?? [], as: UTF8.self)
            token = String(token.prefix { !$0.isWhitespace })
        }
        return withAgent(typed) { paths in
            TokenJoinCommand(
                directories: paths, server: values.text("server"), host: values.text("host"),
                token: token, pin: values.text("ca-pin"), release: values.text("release")
            ).run()
        }
    }

    private static let release = Subcommand(
        Command(
            "release", "", "print a one-time token that lets this host be enrolled with another CA",
            description: """
                An enrolled host accepts a new enrollment only from the same CA, so that a cluster cannot be taken over by mistake.
                Use this command if that CA has been lost.
                """,
            options: [root, instance])
    ) { typed in
        FileSystem.distrustOtherUsers()
        return withAgent(typed) { TrustAnchorPin($0).release() }
    }

    /// The internal commands that an operator's machine runs over ssh. Nil for any other command line.
    package static func runInternalCommand(_ line: [String]) -> Int32? {
        if line == ["agent", "relay"] {
            StreamMultiplexer.relay()
            return 0
        }
        // The option comes first, so that a release without instances refuses the command instead of ignoring the option.
        let instance = AgentInstance.all.first { $0.arguments == Array(line.dropFirst().prefix(1)) } ?? .first
        let words = line.filter { !instance.arguments.contains($0) }
        let root = ChildProcess.environment.first { $0.hasPrefix("COVEY_AGENT_ROOT=") }?.dropFirst(17) ?? ""
        if words.starts(with: ["agent", "adopt"]) {
            FileSystem.distrustOtherUsers()
            return HostAdoptionSubcommand(directories: AgentPaths(root: String(root), instance: instance)).run(words.last ?? "")
        }
        guard words.starts(with: ["agent", "join", "request"]) || words.starts(with: ["agent", "join", "install"]) else { return nil }
        FileSystem.distrustOtherUsers()
        return JoinCommand(directories: AgentPaths(root: String(root), instance: instance)).run(words[2])
    }
}
