// The entry point of `covey util`, which also runs under the name `etcdutl`. It works only on files and needs no server.

import CLI
import Compatibility
import EtcdToolSupport
import Formats
import Linux
import Primitives
import StateMachine
import WAL

package enum EtcdutlMain {
    /// The commands, for manual pages and completion.
    package static var commands: Command { UtilCommandTree.root(named: "covey util", EmulatedRelease(nil, isEtcds: false)) }

    /// Runs a command and returns its exit code. `calledAs` is "etcdutl" or "covey util"; it affects messages and the handling of unknown
    /// subcommands.
    package static func run(arguments: [String], calledAs name: String) -> Int32 {
        let isEtcdutl = name == "etcdutl"
        var variables: [String: String] = [:]
        for entry in EnvironmentVariables(lines: ChildProcess.environment).entries { variables[entry.name] = entry.value }
        let console = UtilConsole(console: ToolConsole(isEtcdctl: isEtcdutl, environment: variables))
        let words = RawArguments.exact(arguments)
        let release: EmulatedRelease
        do throws(ToolError) {
            release = try .chosen(words, variables["ETCDUTL_COMPATIBILITY_VERSION"], isEtcds: isEtcdutl)
        } catch {
            console.console.show(error)
            return error.code
        }
        let root = UtilCommandTree.root(named: name, release)
        let usage = CobraHelpFormatter(root: root)
        do throws(CommandLineFailure) {
            switch try CommandLineParser(root, prefixMatching: true, isStrict: !isEtcdutl).parse(words) {
            case .help(let path, let command):
                console.out(isEtcdutl ? usage.text(path, command) : usage.help(path, command))
            case .unknownHelpTopic(let words):
                console.errorLine("Unknown help topic [\(words.map { "`\($0)`" }.joined(separator: " "))]")
                // cobra omits the `--help` flag from this usage text, so omit it here too.
                let lines = usage.text([], root).split(separator: "\n", omittingEmptySubsequences: false)
                console.errorLine(lines.dropLast().filter { !$0.contains("-h, --help") }.joined(separator: "\n"))
            case .run(let parsed):
                do throws(ToolError) { try perform(parsed, root, release, console) } catch {
                    console.console.show(error)
                    return error.code
                }
            }
            return 0
        } catch {
            explain(error, usage, console)
            return error.exitCode(isStrict: !isEtcdutl)
        }
    }

    private static func perform(
        _ parsed: ParsedCommand, _ root: Command, _ release: EmulatedRelease, _ console: UtilConsole
    ) throws(ToolError) {
        var parsed = parsed
        // Add the flags that the emulated release lacks, with their default values, so that handlers can read any flag.
        parsed.values.addDefaults(
            UtilCommandTree.root(named: "", EmulatedRelease(nil, isEtcds: release.usesEtcdName)).find(parsed.path)?.options ?? [])
        parsed.values.addDefaults(UtilCommandTree.root(named: "", EmulatedRelease(nil, isEtcds: release.usesEtcdName)).options)
        let invocation = UtilInvocation(parsed: parsed, root: root, release: release, console: console)
        let owner = try DirectoryOwner.become(ofAny: invocation.directories)
        do throws(ToolError) { try dispatch(invocation) } catch {
            if let owner, error.message.contains("ermission denied") {
                console.errorLine("note: this command ran as user \(owner), who owns the data directory")
            }
            throw error
        }
    }

    private static func dispatch(_ invocation: UtilInvocation) throws(ToolError) {
        switch invocation.parsed.name {
        case "version": version(invocation)
        case "completion": try completion(invocation)
        case "snapshot status": try SnapshotStatusCommand.run(invocation)
        case "snapshot restore": try RestoreCommand.run(invocation)
        case "import": try ImportCommand.run(invocation)
        case "export": try ExportCommand.run(invocation)
        case "defrag": try DefragCommand.run(invocation)
        case "verify": try VerifyCommand.run(invocation)
        case "accept-damage": try AcceptDamageCommand.run(invocation)
        case "inspect": try InspectCommand.run(invocation)
        case "get": try GetCommand.run(invocation)
        case "migrate": try MigrateCommand.run(invocation)
        case "backup": try LegacyCommands.backup(invocation)
        case "hashkv": try HashKVCommand.run(invocation)
        default: unreachable("no command is called \(invocation.parsed.name)")
        }
    }

    private static func version(_ invocation: UtilInvocation) {
        let name = invocation.root.name
        let level = invocation.release.reportedVersion
        invocation.console.line("\(name) version: \(invocation.console.isEtcdutl ? "\(level.release)" : ReleaseVersion.covey)")
        invocation.console.line("API version: \(level.name)")
    }

    private static func completion(_ invocation: UtilInvocation) throws(ToolError) {
        let word = try invocation.singleArgument("completion needs one argument: bash, zsh or fish")
        guard let shell = Shell(rawValue: word) else {
            throw .arguments("completion supports bash, zsh and fish, not \(GoStrconv.quote(word))")
        }
        invocation.console.out(ShellCompletion(root: invocation.root).script(for: shell))
    }

    /// Like cobra, prints the error, the usage, and the error again, all on standard error.
    private static func explain(_ failure: CommandLineFailure, _ usage: CobraHelpFormatter, _ console: UtilConsole) {
        console.errorLine("Error: \(failure)")
        switch failure {
        case .unknownCommand:
            console.errorLine("Run '\(usage.root.name) --help' for usage.")
            if console.isEtcdutl { console.errorLine("Error: \(failure)") }
        case .badFlag(_, let path, let command):
            guard console.isEtcdutl else {
                let full = ([usage.root.name] + path).joined(separator: " ")
                return console.errorLine("Run '\(full) --help' for usage.")
            }
            console.errorLine(usage.text(path, command))
            console.errorLine("Error: \(failure)")
        }
    }
}

extension EtcdutlMain {
    /// Called by a server before it opens its data directory. Returns the reason why the server must not start, or nil. With `isWanted`,
    /// etcd's data is converted; otherwise only an interrupted conversion is completed or rolled back.
    package static func prepareDataDirectory(
        _ directory: String, wal: String?, isWanted: Bool, quotaBytes: Int?, objection: (WALMemberIdentity, Membership) -> String?,
        report: (String, [(String, String)]) -> Void
    ) -> String? {
        let data = DataDirectory(directory, wal: wal)
        do throws(ToolError) {
            if isWanted {
                _ = try InPlaceImport.run(data, quotaBytes: quotaBytes, objection: objection, report: report)
            } else {
                try InPlaceImport.recover(data)
            }
            return nil
        } catch { return error.advice.isEmpty ? error.message : "\(error.message). \(error.advice)" }
    }
}

/// etcdctl had `snapshot status` and `snapshot restore` until 3.5, and `covey ctl` runs them through these functions.
extension EtcdutlMain {
    package static func snapshotStatus(_ parsed: ParsedCommand, root: Command, console: ToolConsole) throws(ToolError) {
        try SnapshotStatusCommand.run(legacyInvocation(parsed, root: root, console: console))
    }

    package static func snapshotRestore(_ parsed: ParsedCommand, root: Command, console: ToolConsole) throws(ToolError) {
        try RestoreCommand.run(legacyInvocation(parsed, root: root, console: console))
    }

    private static func legacyInvocation(_ parsed: ParsedCommand, root: Command, console: ToolConsole) -> UtilInvocation {
        UtilInvocation(
            parsed: parsed, root: root, release: EmulatedRelease(.v3_5, isEtcds: console.isEtcdctl), console: UtilConsole(console: console))
    }
}
