// Every command of `covey util`. Commands that etcdutl has use its texts, because the help must be identical when the binary is invoked
// under that name. Commands and flags that only some releases have are marked; `EmulatedRelease` decides which release applies.

import CLI
import EtcdToolSupport
import Formats

enum UtilCommandTree {
    static func root(named name: String, _ release: EmulatedRelease) -> Command {
        var root = Command(
            name, "", release.usesEtcdName ? "" : "Works on snapshot files and data directories, without a server.",
            options: [
                Option(
                    "write-out", default: "simple", shorthand: "w",
                    "set the output format (fields, json, protobuf, simple, table)",
                    choices: ["fields", "json", "protobuf", "simple", "table"]),
                EmulatedRelease.option(hidden: release.usesEtcdName),
            ]
                + release.since(
                    .v3_7,
                    Option(
                        "timeout", .duration, default: "10s",
                        "time to wait to obtain a file lock on db file, 0 to block indefinitely")))
        root.commands =
            [defrag, snapshot(release), version(name)] + release.since(.v3_6, hashKV(release))
            + release.coveyOnly(verify, acceptDamage, inspect, get, importing, exporting) + release.since(.v3_6, migrate) + backup(release)
            + release.since(.v3_6, completion) + [help(name)]
        root.runnable = false
        return root
    }

    private static func version(_ name: String) -> Command { Command("version", "", "Prints the version of \(name)") }

    private static let defrag = Command(
        "defrag", "", "Defragments the storage of the etcd",
        options: [
            Option("data-dir", .text, "Required. Defragments a data directory not in use by etcd.", required: true)
        ])

    // MARK: snapshot

    private static func snapshot(_ release: EmulatedRelease) -> Command {
        Command(
            "snapshot", "", "Manages etcd node snapshots",
            commands: [
                restore(release),
                Command(
                    "status", "<filename>", "Gets backend snapshot status of a given file",
                    options: release.usesEtcdName
                        ? [] : [Option("leased-keys", .bool, "Add a line of JSON with the leased keys, counted by prefix", hidden: true)]),
            ])
    }

    private static func restore(_ release: EmulatedRelease) -> Command {
        Command(
            "restore", "<filename> --data-dir {output dir} [options]",
            "Restores an etcd member snapshot to an etcd directory",
            description: release.usesEtcdName
                ? ""
                : """
                Creates the data directory for a member of a new cluster. The source is a snapshot file, or the data directory of a
                surviving member of an old cluster, whose log is applied up to its last entry.
                """,
            options: [
                // Since 3.6 the default is the member's name with `.etcd` appended.
                Option("data-dir", .text, "Path to the output data directory", required: release.reportedVersion == .v3_5),
                Option("wal-dir", .text, "Path to the WAL directory (use --data-dir if none given)"),
            ] + RestoreOptions.shared + [
                Option(
                    "source-wal-dir", .text, "Path to the old member's WAL directory, if it is outside its data directory",
                    hidden: release.usesEtcdName),
                Option("for-etcd", .bool, "Create the data directory in etcd's format instead of Covey's", hidden: release.usesEtcdName),
                Option(
                    "drop-cluster-version", .bool, "Let the new cluster's members decide its version, as --for-etcd does",
                    hidden: release.usesEtcdName),
                Option("drop-leases", .bool, "Revoke all leases, so that no lock returns to a former holder", hidden: release.usesEtcdName),
                dataFormat,
            ]
                + release.since(
                    .v3_6,
                    Option("bump-revision", .unsigned(bits: 64), "How much to increase the latest revision after restore"),
                    Option(
                        "mark-compacted", .bool,
                        "Mark the latest revision after restore as the point of scheduled compaction "
                            + "(required if --bump-revision > 0, disallowed otherwise)"),
                    Option(
                        "initial-memory-map-size", .unsigned(bits: 64), default: "10737418240",
                        "Initial memory map size of the database in bytes. It uses the default value if not defined or defined to 0")))
    }

    // MARK: since 3.6

    private static func hashKV(_ release: EmulatedRelease) -> Command {
        var command = Command(
            "hashkv", release.usesEtcdName ? "<filename>" : "<file or data directory>",
            "Prints the KV history hash of a given file" + (release.usesEtcdName ? "" : " or directory"),
            options: [Option("rev", .integer(bits: 64), "maximum revision to hash (default: latest revision)")])
        if release.version != nil { command.argumentCount = 1 }
        return command
    }

    private static let migrate = Command(
        "migrate", "", "Migrates schema of etcd data dir files to make them compatible with different etcd version",
        options: [
            Option("data-dir", .text, "Path to the etcd data dir", required: true),
            Option(
                "target-version", .text,
                "Target etcd version to migrate contents of data dir. Minimal value 3.5. Format \"X.Y\" for example 3.6.", required: true),
            Option("force", .bool, "Ignore migration failure and forcefully override storage version. Not recommended."),
        ])

    /// etcd 3.5's obsolete `backup` command. It appears in the help only when the binary is invoked as etcdutl.
    private static func backup(_ release: EmulatedRelease) -> [Command] {
        var command = Command(
            "backup", "", "[legacy] offline backup of etcd directory",
            options: [
                Option("data-dir", .text, "Path to the etcd data dir", required: true),
                Option("wal-dir", .text, "Path to the etcd wal dir"),
                Option("backup-dir", .text, "Path to the backup dir", required: true),
                Option("backup-wal-dir", .text, "Path to the backup wal dir"),
                Option("with-v3", .bool, default: "true", "Backup v3 backend data"),
            ])
        command.hidden = !release.usesEtcdName
        return release.until(.v3_5, command)
    }

    private static let completion = Command("completion", "[bash|zsh|fish]", "Generate completion script")

    // MARK: Covey's own commands

    private static let verify = Command(
        "verify", "<file or data directory>", "Checks a snapshot file or a data directory in full; changes nothing",
        options: [Option("wal-dir", .text, "Path to the WAL directory, when it is not in the data directory")])

    private static let acceptDamage = Command(
        "accept-damage", "<data directory>", "Lists the damaged keys of a stopped member, and accepts them if no intact copy exists",
        options: [
            Option("confirm", .bool, "Declare the damaged bytes correct, so that the member serves them"),
            Option("wal-dir", .text, "Path to the WAL directory, when it is not in the data directory"),
        ])

    private static let inspect = Command(
        "inspect", "<data directory>", "Shows a member's log position, revision and membership, even while it is running",
        options: [
            Option("wal-dir", .text, "Path to the WAL directory, when it is not in the data directory"),
            Option("ack-watermark-file", .text, "Path to the server's --ack-watermark-file, to detect data restored from an old copy"),
        ])

    private static let get = Command(
        "get", "<snapshot file> <key>", "Gets keys from a snapshot file, as they were when it was made",
        options: [Option("prefix", .bool, "Get keys with matching prefix")])

    /// For agents, which prepare data for other releases. They also pass it with --help, to ask a release whether it knows a format.
    private static let dataFormat = Option(
        "data-format", .text, "The format of the new data directory", hidden: true,
        check: { $0.isEmpty || Int($0).flatMap(DataFormat.init) != nil ? nil : "this release does not know that format" })

    private static let importing = Command(
        "import", "<etcd data directory> {--data-dir output dir | --in-place} [options]",
        "Converts an etcd member's data directory to Covey's format, keeping the member's identity",
        description: "Converts an etcd member's data directory to Covey's format. The member keeps its identity, log, "
            + "term and vote.\netcd's data is not modified; --in-place keeps it as member.etcd. Never start servers on both copies.",
        options: [
            Option("data-dir", .text, "Path to the output data directory"),
            Option("in-place", .bool, "Convert the directory in place, as a server started with --import-etcd-data does"),
            Option("wal-dir", .text, "Path to the new WAL directory (use --data-dir if none given)"),
            Option("source-wal-dir", .text, "Path to the etcd member's WAL directory, if it is outside its data directory"),
            dataFormat,
        ])

    private static let exporting = Command(
        "export", "<data directory> {--snapshot file | --data-dir output dir | --in-place}",
        "Makes a snapshot file or an etcd data directory from a Covey data directory",
        options: [
            Option("snapshot", .text, "Path to the snapshot file to create, in the format of `snapshot save`"),
            Option("data-dir", .text, "Path to a new data directory for an etcd server of the cluster's version or newer"),
            Option("in-place", .bool, "Convert the directory for etcd in place; the old data is kept as member.covey"),
            Option("wal-dir", .text, "Path to the new WAL directory (use --data-dir if none given)"),
            Option("source-wal-dir", .text, "Path to the member's WAL directory, if it is outside its data directory"),
        ])

    private static func help(_ name: String) -> Command { Command("help", "[command]", "Help about any command") }
}
