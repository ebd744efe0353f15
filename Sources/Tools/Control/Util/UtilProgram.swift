// The entry point of `covey util`, which also runs under the name `etcdutl`. It works only on files and needs no server.

import CLI
import Compatibility
import Glibc
import Linux
import Primitives

package enum UtilProgram {
    /// The commands, for manual pages and completion.
    package static var commands: Command { UtilCommandTree.root(named: "covey util", ToolRelease(nil, isEtcds: false)) }

    /// `calledAs`: "etcdutl" or "covey util". The name changes texts, and how an unknown sub-command is treated.
    package static func run(arguments: [String], calledAs name: String) -> Int32 {
        let isEtcdutl = name == "etcdutl"
        var variables: [String: String] = [:]
        for entry in EnvironmentVariables(lines: ChildProcess.environment).entries { variables[entry.name] = entry.value }
        let console = UtilConsole(console: Console(isEtcdctl: isEtcdutl, environment: variables))
        let words = ProcessWords.exact(arguments)
        let release: ToolRelease
        do throws(CtlFailure) {
            release = try .chosen(words, variables["ETCDUTL_API_LEVEL"], isEtcds: isEtcdutl)
        } catch {
            console.console.show(error)
            return error.code
        }
        let root = UtilCommandTree.root(named: name, release)
        let usage = PlainUsage(root: root)
        do throws(CommandLineFailure) {
            switch try CommandLineParser(root, prefixMatching: true, isStrict: !isEtcdutl).parse(words) {
            case .help(let path, let command):
                console.out(isEtcdutl ? usage.text(path, command) : usage.help(path, command))
            case .unknownHelpTopic(let words):
                console.errorLine("Unknown help topic [\(words.map { "`\($0)`" }.joined(separator: " "))]")
                // When cobra prints this, it has not added its help flag yet.
                let lines = usage.text([], root).split(separator: "\n", omittingEmptySubsequences: false)
                console.errorLine(lines.dropLast().filter { !$0.contains("-h, --help") }.joined(separator: "\n"))
            case .run(let parsed):
                do throws(CtlFailure) { try perform(parsed, root, release, console) } catch {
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
        _ parsed: ParsedCommand, _ root: Command, _ release: ToolRelease, _ console: UtilConsole
    ) throws(CtlFailure) {
        var parsed = parsed
        // Flags that only other releases have keep their defaults.
        parsed.values.know(UtilCommandTree.root(named: "", ToolRelease(nil, isEtcds: release.isEtcds)).find(parsed.path)?.options ?? [])
        parsed.values.know(UtilCommandTree.root(named: "", ToolRelease(nil, isEtcds: release.isEtcds)).options)
        let invocation = UtilInvocation(parsed: parsed, root: root, release: release, console: console)
        switch parsed.name {
        case "version": version(invocation)
        case "completion": try completion(invocation)
        case "snapshot status": try StatusCommand.run(invocation)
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
        default: unreachable("no command is called \(parsed.name)")
        }
    }

    private static func version(_ invocation: UtilInvocation) {
        let name = invocation.root.name
        let level = invocation.release.shownLevel
        invocation.console.line("\(name) version: \(invocation.console.isEtcdutl ? "\(level.release)" : ProgramVersion.covey)")
        invocation.console.line("API version: \(level.name)")
    }

    private static func completion(_ invocation: UtilInvocation) throws(CtlFailure) {
        let word = try invocation.onlyWord("completion needs one argument: bash, zsh or fish")
        guard let shell = Shell(rawValue: word) else {
            throw .arguments("completion supports bash, zsh and fish, not \(GoText.quote(word))")
        }
        invocation.console.out(Completion(root: invocation.root).script(for: shell))
    }

    /// Like cobra, prints the error, the usage, and the error again, all on standard error.
    private static func explain(_ failure: CommandLineFailure, _ usage: PlainUsage, _ console: UtilConsole) {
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

/// One invocation of `covey util`: its parsed arguments, the emulated release and the console.
struct UtilInvocation {
    let parsed: ParsedCommand
    let root: Command
    let release: ToolRelease
    let console: UtilConsole

    init(parsed: ParsedCommand, root: Command, release: ToolRelease, console: UtilConsole) {
        self.parsed = parsed
        self.root = root
        self.release = release
        self.console = console
    }

    /// Runs the same command of `covey ctl`, which etcdctl had until 3.5.
    init(_ invocation: Invocation) {
        self.init(
            parsed: invocation.parsed, root: invocation.root, release: ToolRelease(.v3_5, isEtcds: invocation.release.isEtcds),
            console: UtilConsole(console: invocation.console))
    }

    var words: [String] { parsed.words }
    var values: OptionValues { parsed.values }

    /// Returns the only argument, or throws if there is not exactly one.
    func onlyWord(_ refusal: String) throws(CtlFailure) -> String {
        guard words.count == 1 else { throw .arguments(refusal) }
        return words[0]
    }

    func style() throws(CtlFailure) -> OutputStyle {
        guard let format = OutputFormat(rawValue: values.text("write-out")) else {
            throw CtlFailure(.badFeature, "unsupported output format")
        }
        return OutputStyle(format, level: release.shownLevel)
    }

    /// Keeps etcd from opening a database. False when etcd still has it open after the timeout; 0 waits for ever.
    func lock(_ database: ImageFile) -> Bool {
        let timeout = values.duration("timeout")
        let end = Clock.monotonic() + UInt64(max(0, timeout))
        while !database.lock() {
            guard values.isSet("timeout"), timeout == 0 || Clock.monotonic() < end else { return false }
            usleep(50_000)
        }
        return true
    }

    /// The path in an option; nil when it is not set.
    func path(_ option: String) -> String? {
        let text = values.text(option)
        return text.isEmpty ? nil : text
    }
}
