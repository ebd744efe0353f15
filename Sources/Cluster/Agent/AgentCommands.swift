// `covey agent` and its sub-commands.

import CLI
import Linux
import Operations
import Planner

package enum AgentCommands {
    /// `refusal`: why the server would refuse a configuration file.
    package static func all(refusal: @escaping @Sendable ([UInt8]) -> String?) -> [Verb] {
        [
            Verb(
                Command(
                    "agent", "", "the daemon on each host that carries out the operator's commands",
                    description: "To give a host its agent's identity, run `covey enroll` on the operator's machine.",
                    options: [
                        root,
                        Option(
                            "supervisor", .text,
                            "What runs the members: systemd or processes. Default: systemd where it runs the machine.",
                            choices: ["systemd", "processes"]),
                        Option(
                            "metrics", .text,
                            "HOST:PORT to serve /metrics on. Default: the host's address and port \(HostPage.port); or off."),
                        Option(
                            "page", .text,
                            "HOST:PORT to serve the status page on. Other machines need an operator's certificate. Default: "
                                + "127.0.0.1:\(HostPage.browserPort); or off."),
                        Option(
                            "inventory", .text,
                            "Inventory that agents follow without an operator when all hosts have the same. Default: "
                                + "\(HostInventory.usualPath); or off."),
                        Option("soak", .duration, default: "30s", "How long to wait after each member."),
                    ]),
                verbs: [join, release], hasAnswer: false
            ) { typed in
                let values = typed.values
                return AgentProgram.run(
                    .init(
                        root: values.text("root"), supervisor: values.text("supervisor"), metrics: values.text("metrics"),
                        page: values.text("page"), inventory: values.text("inventory"), soak: .nanoseconds(values.duration("soak")),
                        refusal: refusal))
            },
            backups,
        ]
    }

    private static let backups = Verb(
        Command(
            BackupWorker.word, "CLUSTER", "takes the backups of a cluster on this host; the agent starts it",
            options: [root, Option("parent", .integer(bits: 32), default: "0", "The process it ends with.")], hidden: true),
        hasAnswer: false
    ) { typed in
        BackupWorker(folders: AgentFolders(root: typed.values.text("root")), cluster: typed.words.first ?? "").run(
            parent: Int32(clamping: typed.values.integer("parent")))
    }

    private static let root = Option("root", .text, "Folder that all paths are below, for tests.")

    private static let join = Verb(
        Command(
            "join", "", "give this host's agent its identity, with the line `covey enroll --token` printed",
            options: [
                Option("server", .text, "ADDRESS:PORT of the operator's machine.", required: true),
                Option("host", .text, "The name of this host in the inventory.", required: true),
                Option("token", .text, "The one-time token; - reads it from standard input.", required: true),
                Option("ca-pin", .text, "Hash of the agents' authority: sha256:...", required: true),
                Option("release", .text, "For a host that belongs to another authority: the token that `covey agent release` printed."),
                root,
            ])
    ) { typed in
        let values = typed.values
        var token = values.text("token")
        if token == "-" {
            // Without input there is no token, and the operator's machine will say so.
            token = String(decoding: (try? StandardInput.read()) ?? [], as: UTF8.self)
            token = String(token.prefix { !$0.isWhitespace })
        }
        return TokenJoin(
            folders: AgentFolders(root: values.text("root")), server: values.text("server"), host: values.text("host"),
            token: token, pin: values.text("ca-pin"), release: values.text("release")
        ).run()
    }

    private static let release = Verb(
        Command(
            "release", "", "print a one-time token that lets another authority take over this host",
            description: """
                A host that was enrolled is enrolled again by its own authority only, so that nobody takes a cluster over by
                mistake. This is for the day on which that authority is lost.
                """,
            options: [root])
    ) { typed in Allegiance(AgentFolders(root: typed.values.text("root"))).release() }

    /// What `covey enroll` and `covey adopt` run on a host over ssh: no command for people. Nil for other words.
    package static func enrolment(_ words: [String]) -> Int32? {
        let root = ChildProcess.environment.first { $0.hasPrefix("COVEY_AGENT_ROOT=") }?.dropFirst(17) ?? ""
        if words.starts(with: ["agent", "adopt"]) { return AdoptedHost(folders: AgentFolders(root: String(root))).run(words.last ?? "") }
        guard words.starts(with: ["agent", "join", "request"]) || words.starts(with: ["agent", "join", "install"]) else { return nil }
        return JoinCommand(folders: AgentFolders(root: String(root))).run(words[2])
    }
}
