import CLI
import Crypto
import Glibc
import IO
import JSON
import Linux
import TestSupport
import Testing

@testable import Agent
@testable import CoveyCLI
@testable import Host
@testable import Operations

/// Rules that hold for all operator and host commands.
@Suite struct CommandTests {
    struct Case: Sendable {
        var words: [String]
        var complaint: String?
    }

    private static let tree = SubcommandTree(OperatorCommands.all + AgentSubcommands.all(refusal: { _ in nil }))

    @Test(arguments: [
        Case(words: ["restore", "--dry-run", "--yes"], complaint: "--yes has no effect with --dry-run"),
        Case(words: ["decommission", "kv1"], complaint: "this command takes no arguments: kv1"),
        Case(words: ["apply", "--reason", "x"], complaint: "--reason has no effect without --override"),
        Case(words: ["op", "pause", "--reason", "x"]), Case(words: ["apply", "a.yaml"]),
        Case(words: ["apply", "a.yaml", "b.yaml"], complaint: "this command takes only [INVENTORY]: b.yaml"),
        Case(words: ["restart", "kv1", "kv2"], complaint: "this command takes only [HOST]: kv2"),
        Case(words: ["host", "enroll", "--ttl", "1m"], complaint: "--ttl has no effect without --token"),
        Case(words: ["inventory", "schema", "now"], complaint: "this command takes no arguments: now"),
        Case(words: ["certs", "renew", "a", "b", "c"]),
    ]) func `options that would have no effect are rejected`(_ example: Case) throws {
        guard case .run(let command) = try CommandLineParser(Self.tree.command, prefixMatching: false).parse(example.words) else {
            Issue.record("\(example.words) is help")
            return
        }
        #expect(Self.tree.usageError(command) == example.complaint)
    }

    @Test(arguments: [
        ("backup create", "now"), ("backup list", "ls"), ("backup -- create", "now"), ("help backup create", "now"), ("aply", "apply"),
        ("sever", "server"), ("member ad kv4", "add"), ("agent jion", "join"), ("kubeadm restor", "restore"), ("op xyzzy", "resume"),
        ("ctl quota sett /a 1MB", "set"), ("enroll kv1", "host enroll"), ("ctl putt a b", "put"), ("ctl member lsit", "list"),
        ("ctl help lease grnat", "grant"),
        ("util snapshot restor2", "restore"), ("server gatway start", "gateway"), ("server grpc-proxy strat", "start"),
    ]) func `a mistyped subcommand exits with 2 and suggests the right one`(line: String, suggestion: String) {
        let run = Subprocess.run(ExternalTools.covey, line.split(separator: " ").map(String.init))
        #expect(run.status == 2 && run.output.contains("\t\(suggestion)\n"), "\(run.output)")
    }

    @Test(arguments: [("etcdctl", "member"), ("etcdutl", "snapshot"), ("etcd", "gateway")])
    func `under upstream's names a mistyped subcommand shows help as upstream does`(name: String, group: String) throws {
        let directory = temporaryDirectory("personality")
        try FileSystem.makeDirectories(directory)
        symlink(ExternalTools.covey, "\(directory)/\(name)")
        let run = Subprocess.run("\(directory)/\(name)", [group, "xyzzy"])
        #expect(run.status == 0 && run.output.lowercased().contains("usage"), "\(run.output)")
    }

    @Test func `help has no empty sections`() {
        let usage = LegacyEtcdctlHelpFormatter(root: Self.tree.command, version: "1", apiVersion: "3.5")
        for command in Self.tree.command.commands {
            let lines = usage.text([command.name], command).split(separator: "\n", omittingEmptySubsequences: false)
            for (number, line) in lines.enumerated() where line.hasSuffix(":") && !line.hasPrefix("\t") {
                #expect(lines.dropFirst(number + 1).first?.isEmpty == false, "\(command.name): \(line)")
            }
        }
    }

    /// The commands without JSON output, each with the reason.
    private static let withoutJSONOutput = [
        "agent": "a daemon, which logs to the journal", "inventory schema": "prints a JSON Schema, and nothing else",
    ]

    /// All commands that can be run, except hidden ones.
    private static func all(below command: Command, _ path: [String] = []) -> [(path: [String], command: Command)] {
        command.commands.filter { !$0.hidden }.flatMap { next in
            let path = path + [next.name]
            return (next.runnable ? [(path, next)] : []) + all(below: next, path)
        }
    }

    @Test func `with JSON output every command prints exactly one document, also on errors`() throws {
        let directory = temporaryDirectory("commands")
        try FileSystem.makeDirectories(directory)
        let commands = Self.all(below: Self.tree.command)
        #expect(commands.count > 60)
        for (path, command) in commands {
            let name = path.joined(separator: " ")
            guard Self.withoutJSONOutput[name] == nil else { continue }
            let options = command.options.filter { $0.name == "output" || $0.shorthand == "o" }
            #expect(options.map(\.choices) == [["table", "json"]], "covey \(name): -o is for what it prints")
            // Most commands fail without an inventory, and must report that as JSON. `up` would run a default cluster.
            let words = name == "up" ? path + ["missing.yaml"] : path
            // Without the user's contexts, which would make these commands act on a real cluster.
            let script = "cd $0; exec env -u COVEY_CONTEXT XDG_CONFIG_HOME=$0 \"$@\" -o json 2>/dev/null </dev/null"
            let done = Subprocess.run("/bin/sh", ["-c", script, directory, ExternalTools.covey] + words)
            guard let response = try? JSONValue(parsing: done.output) else {
                Issue.record("covey \(name) -o json printed, with exit code \(done.status): \(done.output)")
                continue
            }
            // `init` prints an inventory, which has its own format.
            if name != "init" { #expect(response["schemaVersion"]?.int64 == 1, "covey \(name)") }
            guard done.status != 0 else { continue }
            #expect(
                response["command"]?.string == name && response["exitCode"]?.int64 == Int64(done.status)
                    && response["problem"]?.string != "",
                "\(done.output)")
        }
    }
}
