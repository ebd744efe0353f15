// The entry point of `covey ctl`, which also runs under the name `etcdctl`.

import CLI
import Compatibility
import EtcdToolSupport
import Linux
import Primitives

package enum EtcdctlMain {
    /// The commands, for manual pages and completion.
    package static var commands: Command { CtlCommandTree.root(named: "covey ctl", EmulatedRelease(nil, isEtcds: false)) }

    /// `calledAs`: "etcdctl" or "covey ctl". The name changes texts, and how an unknown sub-command is treated.
    package static func run(arguments: [String], calledAs name: String) -> Int32 {
        let isEtcdctl = name == "etcdctl"
        var environment = EnvironmentVariables(lines: ChildProcess.environment)
        var variables: [String: String] = [:]
        for entry in environment.entries { variables[entry.name] = entry.value }
        let console = ToolConsole(isEtcdctl: isEtcdctl, environment: variables)
        let words = RawArguments.exact(arguments)
        let release: EmulatedRelease
        do throws(ToolError) {
            release = try .chosen(words, environment.value("ETCDCTL_COMPATIBILITY_VERSION"), isEtcds: isEtcdctl)
        } catch {
            console.show(error)
            return error.code
        }
        // Since 3.6 etcdctl does not recognize this variable, and warns about it on every call.
        if (release.version ?? .v3_5) == .v3_5 {
            // kubespray runs this before each restart, and then saves a snapshot.
            if environment.value("ETCDCTL_API") == "2", arguments.first == "backup",
                !arguments.contains(where: { $0.hasPrefix("--with-v3") })
            {
                console.errorLine("Nothing was copied: Covey has no v2 keys. To back up the data, run `etcdctl snapshot save` with API 3.")
                return 0
            }
            if let refusal = refusedVersion(environment.value("ETCDCTL_API")) {
                console.errorLine(refusal)
                return 1
            }
            environment.remove("ETCDCTL_API")
        }
        let root = CtlCommandTree.root(named: name, release)
        let help = CtlHelp(root: root, release: release, console: console)
        do throws(CommandLineFailure) {
            switch try CommandLineParser(root, prefixMatching: true, isStrict: !isEtcdctl).parse(words) {
            case .help(let path, let command): help.show(path, command)
            case .unknownHelpTopic(let words):
                console.errorLine("Unknown help topic [\(words.map { "`\($0)`" }.joined(separator: " "))]")
                help.show([], root)
            case .run(let parsed):
                return perform(parsed, help, environment, console)
            }
            return 0
        } catch {
            help.explain(error)
            return error.exitCode(isStrict: !isEtcdctl)
        }
    }

    /// The error for an unsupported ETCDCTL_API value; nil if it is 3 or unset.
    private static func refusedVersion(_ version: String?) -> String? {
        switch version {
        case nil, "3": nil
        case let other?: "unsupported API version: \(other)"
        }
    }

    private static func perform(
        _ parsed: ParsedCommand, _ help: CtlHelp, _ environment: EnvironmentVariables, _ console: ToolConsole
    ) -> Int32 {
        // Must come before any other thread is created, because threads inherit the blocked signals.
        let signals = ["lock", "elect"].contains(parsed.name) ? StopSignalWaiter() : nil
        let invocation = CtlInvocation(
            parsed: parsed.withDefaults(of: help.release), help: help, environment: environment, console: console, signals: signals)
        let done = BlockingQueue<Int32>()
        Task.detached {
            do throws(ToolError) {
                try await CtlCommandDispatcher.run(invocation)
                done.push(0)
            } catch {
                console.show(error)
                done.push(error.code)
            }
        }
        // Skips the C library's exit handlers, because OpenSSL's would free what the client's thread still uses. No output is
        // buffered, so nothing is lost.
        ProcessExit.now(done.takeAll()?.first ?? 1)
    }
}

extension ParsedCommand {
    /// Adds the flags that the emulated release lacks, with their default values, so that handlers can read any flag.
    fileprivate func withDefaults(of release: EmulatedRelease) -> ParsedCommand {
        let all = CtlCommandTree.root(named: "", EmulatedRelease(nil, isEtcds: release.usesEtcdName))
        var parsed = self
        parsed.values.addDefaults((all.find(path)?.options ?? []) + all.inheritedOptions(along: path))
        return parsed
    }
}
