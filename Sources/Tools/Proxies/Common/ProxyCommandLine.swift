// Parses the command lines of the two proxies: `gateway start` and `grpc-proxy start`.

import CLI
import Glibc
import Linux
import Primitives

enum ProxyCommandLine {
    /// Parses the command line `words`, which must begin with `name`. For `start`, calls `serve` with the flag values and `words`.
    static func run(
        _ name: String, _ start: Command, _ words: [String], calledAs program: String,
        _ serve: (OptionValues, [String]) -> Int32
    ) -> Int32 {
        var root = Command(program, "", "", commands: [Command(name, "", "\(name) related command", commands: [start])])
        root.runnable = false
        let isStrict = program != "etcd"
        let usage = CobraHelpFormatter(root: root)
        do throws(CommandLineFailure) {
            switch try CommandLineParser(root, prefixMatching: false, isStrict: isStrict).parse(words) {
            case .help(let path, let command):
                ProcessControl.write(usage.help(path, command), to: STDOUT_FILENO)
                return 0
            case .unknownHelpTopic(let topic):
                ProcessControl.printError("Unknown help topic \(topic)")
                return 0
            case .run(let parsed):
                guard let stray = parsed.arguments.first else { return serve(parsed.values, words) }
                ProcessControl.printError("Error: \(GoStrconv.quote(stray)) is not a flag of \(parsed.name)")
                return 1
            }
        } catch {
            ProcessControl.printError("Error: \(error)")
            if case .badFlag(_, let path, let command) = error { ProcessControl.printError(usage.text(path, command)) }
            return error.exitCode(isStrict: isStrict)
        }
    }
}
