// Every command of `covey ctl` with its options and help. The texts are etcdctl's, because the help must be identical when the binary is
// invoked under that name. Commands and flags that only some releases have are marked; `EmulatedRelease` decides which release applies.

import CLI
import EtcdToolSupport

enum CtlCommandTree {
    static func root(named name: String, _ release: EmulatedRelease) -> Command {
        var root = Command(
            name, "",
            release.usesEtcdName ? "A simple command line client for etcd3." : "A command line client for etcd and Covey servers.",
            options: globals(release))
        root.commands =
            [
                get(release), put, delete(release), transaction, compaction, alarm, defragment(release), endpoint(release),
                moveLeader, watch, version(name), lease, member(release), snapshot(release), mirror(release), lock, elect, auth, user,
                role, check,
            ] + release.coveyOnly(space, quota) + release.since(.v3_6, downgrade, completion(name)) + release.since(.v3_7, options) + [
                help(name)
            ]
        root.runnable = false
        return release.version == .v3_7 ? CtlHelp.inSections(root) : root
    }

    static func globals(_ release: EmulatedRelease) -> [Option] {
        [
            Option("endpoints", .list, default: "127.0.0.1:2379", "gRPC endpoints"),
            Option("debug", .bool, "enable client-side debug logging"),
            Option(
                "write-out", default: "simple", shorthand: "w",
                "set the output format (fields, json, protobuf, simple, table)",
                choices: ["fields", "json", "protobuf", "simple", "table"]),
            Option("hex", .bool, "print byte strings as hex encoded strings"),
            Option("dial-timeout", .duration, default: "2s", "dial timeout for client connections"),
            Option(
                "command-timeout", .duration, default: "5s",
                "timeout for short running command (excluding dial timeout)"),
            Option("keepalive-time", .duration, default: "2s", "keepalive time for client connections"),
            Option("keepalive-timeout", .duration, default: "6s", "keepalive timeout for client connections"),
            Option("insecure-transport", .bool, default: "true", "disable transport security for client connections"),
            Option(
                "insecure-discovery", .bool, default: "true",
                "accept insecure SRV records describing cluster endpoints"),
            Option(
                "insecure-skip-tls-verify", .bool,
                "skip server certificate verification (CAUTION: this option should be enabled only for testing purposes)"),
            Option("cert", "identify secure client using this TLS certificate file", group: ""),
            Option("key", "identify secure client using this TLS key file", group: ""),
            Option("cacert", "verify certificates of TLS-enabled secure servers using this CA bundle", group: ""),
            Option("user", "username[:password] for authentication (prompt if password is not supplied)", group: ""),
            Option(
                "password",
                "password for authentication (if this option is used, --user option shouldn't include password)",
                group: ""),
            Option(
                "discovery-srv", .text, shorthand: "d",
                "domain name to query for SRV records describing cluster endpoints"),
            Option("discovery-srv-name", "service name to query when using DNS discovery", group: ""),
            EmulatedRelease.option(hidden: release.usesEtcdName),
        ]
            + release.since(
                .v3_6,
                Option(
                    "max-request-bytes", .integer(bits: 64),
                    "client-side request send limit in bytes (if 0, it defaults to 2.0 MiB (2 * 1024 * 1024).)"),
                Option(
                    "max-recv-bytes", .integer(bits: 64),
                    "client-side response receive limit in bytes (if 0, it defaults to \"math.MaxInt32\")"))
            + release.since(
                .v3_7,
                Option(
                    "auth-jwt-token", .text,
                    "JWT token used for authentication (if this option is used, --user and --password should not be set)"))
    }

    // MARK: Keys

    static func get(_ release: EmulatedRelease) -> Command {
        Command(
            "get", "[options] <key> [range_end]", "Gets the key or a range of keys",
            options: [
                Option("consistency", default: "l", "Linearizable(l) or Serializable(s)", choices: ["l", "s"]),
                Option(
                    "order", .text, "Order of results; ASCEND or DESCEND (ASCEND by default)",
                    choices: ["ASCEND", "DESCEND"]),
                Option(
                    "sort-by", .text, "Sort target; CREATE, KEY, MODIFY, VALUE, or VERSION",
                    choices: ["CREATE", "KEY", "MODIFY", "VALUE", "VERSION"]),
                Option("limit", .integer(bits: 64), "Maximum number of results"),
                Option("prefix", .bool, "Get keys with matching prefix"),
                Option(
                    "from-key", .bool,
                    "Get keys that are greater than or equal to the given key using byte compare"),
                Option("rev", .integer(bits: 64), "Specify the kv revision"),
                Option("keys-only", .bool, "Get only the keys"),
                Option("count-only", .bool, "Get only the count"),
                Option("print-value-only", .bool, "Only write values when using the \"simple\" output format"),
            ]
                + release.since(
                    .v3_6, Option("min-create-rev", .integer(bits: 64), "Minimum create revision"),
                    Option("max-create-rev", .integer(bits: 64), "Maximum create revision"),
                    Option("min-mod-rev", .integer(bits: 64), "Minimum modification revision"),
                    Option("max-mod-rev", .integer(bits: 64), "Maximum modification revision"))
                + release.since(.v3_7, Option("stream", .bool, "Use the RangeStream RPC")))
    }

    static let put = Command(
        "put", "[options] <key> <value> (<value> can also be given from stdin)",
        "Puts the given key into the store",
        description: """
            Puts the given key into the store.

            When <value> begins with '-', <value> is interpreted as a flag.
            Insert '--' for workaround:

            $ put <key> -- <value>
            $ put -- <key> <value>

            If <value> isn't given as a command line argument and '--ignore-value' is not specified,
            this command tries to read the value from standard input.

            If <lease> isn't given as a command line argument and '--ignore-lease' is not specified,
            this command tries to read the value from standard input.

            For example,
            $ cat file | put <key>
            will store the content of the file to <key>.
            """,
        options: [
            Option("lease", default: "0", "lease ID (in hexadecimal) to attach to the key"),
            Option("prev-kv", .bool, "return the previous key-value pair before modification"),
            Option("ignore-value", .bool, "updates the key using its current value"),
            Option("ignore-lease", .bool, "updates the key using its current lease"),
        ])

    static func delete(_ release: EmulatedRelease) -> Command {
        Command(
            "del", "[options] <key> [range_end]",
            "Removes the specified key or range of keys [key, range_end)",
            options: [
                Option("prefix", .bool, "delete keys with matching prefix"),
                Option("prev-kv", .bool, "return deleted key-value pairs"),
                Option(
                    "from-key", .bool,
                    "delete keys that are greater than or equal to the given key using byte compare"),
            ] + release.since(.v3_6, Option("range", .bool, "delete range of keys")))
    }

    static let transaction = Command(
        "txn", "[options]", "Txn processes all the requests in one transaction",
        options: [Option("interactive", .bool, shorthand: "i", "Input transaction in interactive mode")])

    static let compaction = Command(
        "compaction", "[options] <revision>", "Compacts the event history in etcd",
        options: [
            Option("physical", .bool, "'true' to wait for compaction to physically remove all old revisions")
        ])

    static let watch = Command(
        "watch", "[options] [key or prefix] [range_end] [--] [exec-command arg1 arg2 ...]",
        "Watches events stream on keys or prefixes",
        options: [
            Option("interactive", .bool, shorthand: "i", "Interactive mode"),
            Option("prefix", .bool, "Watch on a prefix if prefix is set"),
            Option("rev", .integer(bits: 64), "Revision to start watching"),
            Option("prev-kv", .bool, "get the previous key-value pair before the event happens"),
            Option("progress-notify", .bool, "get periodic watch progress notification from server"),
        ])

    // MARK: Leases, locks

    static let space = Command(
        "du", "[options] [prefix]", "Shows which prefixes take the most space",
        description: """
            Shows which prefixes use the most space: the bytes of keys and current values, the number of keys and leases, and an
            upper bound on the number of old revisions. The largest prefixes come first, and the total comes last.

            All keys are read once, a few megabytes at a time, so other clients are not delayed.
            """,
        options: [
            Option("depth", .integer(bits: 64), default: "2", "Number of levels of prefixes to show"),
            Option("separator", .text, default: "/", "The byte that separates the levels of a key"),
            Option("lines", .integer(bits: 64), default: "40", "Maximum number of prefixes to show"),
            Option("output", .text, default: "table", shorthand: "o", "table or json", choices: ["table", "json"]),
        ])

    static let quota = Command(
        "quota", "<subcommand>", "Limits the space that the keys under a prefix may use",
        description: """
            Limits the space that the current versions of the keys under a prefix may use. Writes that would exceed a quota are
            refused; deletes are always allowed. Covey members enforce quotas, etcd members do not.

            A quota does not isolate tenants. Old revisions are not counted, so a client that keeps overwriting its keys can still
            fill the store for everybody. Use automatic compaction and per-client rate limits, or separate clusters.
            """,
        commands: [
            Command(
                "set", "<prefix> <size>", "Sets the quota of a prefix",
                description: "Sets the quota of a prefix: 200MB, 1GiB, or a number of bytes."),
            Command("ls", "", "Lists quotas, and how much of each is used"),
            Command("rm", "<prefix>", "Removes the quota of a prefix, but not its keys"),
        ])

    static let lease = Command(
        "lease", "<subcommand>", "Lease related commands",
        commands: [
            Command("grant", "<ttl>", "Creates leases"),
            Command("revoke", "<leaseID>", "Revokes leases"),
            Command(
                "timetolive", "<leaseID> [options]", "Get lease information",
                options: [Option("keys", .bool, "Get keys attached to this lease")]),
            Command("list", "", "List all active leases"),
            Command(
                "keep-alive", "[options] <leaseID>", "Keeps leases alive (renew)",
                options: [
                    Option(
                        "once", .bool,
                        "Resets the keep-alive time to its original value and cobrautl.Exits immediately")
                ]),
        ])

    static let lock = Command(
        "lock", "<lockname> [exec-command arg1 arg2 ...]", "Acquires a named lock",
        options: [Option("ttl", .integer(bits: 64), default: "10", "timeout for session")])

    static let elect = Command(
        "elect", "<election-name> [proposal]", "Observes and participates in leader election",
        options: [Option("listen", .bool, shorthand: "l", "observation mode")])

    // MARK: The tool itself

    static func version(_ name: String) -> Command {
        Command("version", "", "Prints the version of \(name)")
    }

    static func completion(_ name: String) -> Command {
        Command(
            "completion", "[bash|zsh|fish]", "Generate completion script",
            description: """
                Prints a completion script for a shell.

                $ source <(\(name) completion bash)
                $ \(name) completion zsh > "${fpath[1]}/_\(name.map { $0 == " " ? "-" : String($0) }.joined())"
                $ \(name) completion fish > ~/.config/fish/completions/\(name.prefix { $0 != " " }).fish
                """)
    }

    static let options = Command("options", "", "Show the global command-line flags")

    static func help(_ name: String) -> Command {
        Command(
            "help", "[command]", "Help about any command",
            description: """
                Help provides help for any command in the application.
                Simply type \(name) help [path to command] for full details.
                """)
    }
}
