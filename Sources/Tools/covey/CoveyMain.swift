// The entry point of the multi-call binary. The first argument selects the command, unless the binary is invoked through a link named etcd,
// etcdctl or etcdutl.

import CLI
import Compatibility
import CoveyCLI
import Crypto
import Daemon
import Etcdctl
import Etcdutl
import Glibc
import Linux
import Operations
import Primitives
import Proxies

@main enum CoveyMain {
    static func main() {
        BundledOpenSSL.initialize()
        HardwareCRC32C.enable()
        var words = CommandLine.arguments
        let path = words.isEmpty ? "covey" : words.removeFirst()
        let name = path.split(separator: "/").last.map(String.init) ?? path
        exit(run(name, words))
    }

    private static func run(_ name: String, _ words: [String]) -> Int32 {
        if name == "etcd" { return server(words, calledAs: "etcd") }
        if name == "etcdctl" { return EtcdctlMain.run(arguments: words, calledAs: "etcdctl") }
        if name == "etcdutl" { return EtcdutlMain.run(arguments: words, calledAs: "etcdutl") }
        guard let first = words.first else {
            print(Help.overview)
            return 0
        }
        // As with kubectl, the context may also come before the command.
        if first == "--context" || first.hasPrefix("--context="), case let count = first == "--context" ? 2 : 1, words.count > count,
            !words[count].hasPrefix("-")
        {
            var moved = Array(words[count...])
            moved.insert(contentsOf: words[..<count], at: moved.firstIndex(of: "--") ?? moved.endIndex)
            return run(name, moved)
        }
        if let code = ClusterCommands.run(words) { return code }
        let rest = Array(words.dropFirst())
        // The cluster commands have their examples in their descriptions.
        defer { if rest == ["--help"] || rest == ["-h"] { Help.printExamples(of: first) } }
        switch first {
        case "server":
            // Suggest a proxy command for a likely typo. Any other stray argument gets etcd's error.
            let proxies = ["gateway", "grpc-proxy"]
            if let word = rest.first, !word.isEmpty, !proxies.contains(word), !TypoSuggestions.intended(by: word, among: proxies).isEmpty {
                return refuse(word, below: "covey server", among: proxies)
            }
            return server(rest, calledAs: "covey server")
        case "ctl": return ctl(rest)
        case "util": return EtcdutlMain.run(arguments: rest, calledAs: "covey util")
        case "man", "completion":
            if rest.contains(where: { ["--help", "-h"].contains($0) }) { return ManualAndCompletion.help(first) }
            return first == "man" ? ManualAndCompletion.manual(rest) : ManualAndCompletion.completion(rest)
        case "version", "--version": return version(rest)
        case "help", "--help", "-h":
            // `covey help apply` is `covey apply --help`.
            if let topic = rest.first, !topic.hasPrefix("-"), topic != "help" {
                return ["etcd", "etcdctl", "etcdutl"].contains(topic)
                    ? run(topic, rest.dropFirst() + ["--help"]) : run(name, rest + ["--help"])
            }
            print(Help.overview)
            return 0
        default:
            let groups = ManualAndCompletion.everything.visibleCommands
            let below = groups.filter { $0.find([first]) != nil }.map { "\($0.name) \(first)" }
            return refuse(first, below: "covey", among: groups.map(\.name) + ["help"], preferring: below)
        }
    }

    private static func ctl(_ words: [String]) -> Int32 {
        do { return EtcdctlMain.run(arguments: try ClientEnvironment.configureCtl(words), calledAs: "covey ctl") } catch {
            ServerCommand.printError("covey ctl: \(OperationError(error).text)\nTo use another server, pass --endpoints.")
            return 2
        }
    }

    private static func refuse(_ word: String, below command: String, among names: [String], preferring exact: [String] = []) -> Int32 {
        let suggestions = exact + TypoSuggestions.intended(by: word, among: names)
        let failure = CommandLineFailure.unknownCommand(word, root: command, suggestions: suggestions)
        ServerCommand.printError("covey: \(failure)\nRun '\(command) --help' for usage.")
        return 2
    }

    private static func server(_ words: [String], calledAs name: String) -> Int32 {
        ServerCommand.run(words, calledAs: name, runProxy: ProxyCommands.run, takeOver: EtcdutlMain.prepareDataDirectory)
    }

    private static func version(_ words: [String]) -> Int32 {
        switch words {
        case [], ["-o", "table"], ["--output", "table"], ["--output=table"]:
            let commit = BuildCommit.hash.isEmpty ? "" : "commit \(BuildCommit.hash), "
            print("covey \(ReleaseVersion.covey) (\(commit)etcd API \(ReleaseVersion.etcd), linux/\(ReleaseVersion.architecture))")
        case ["-o", "json"], ["--output", "json"], ["--output=json"], ["-o=json"], ["-ojson"]:
            let levels = CompatibilityVersion.all.map { "\"\($0)\"" }.joined(separator: ",")
            print(
                "{\"schemaVersion\":1,\"version\":\"\(ReleaseVersion.covey)\",\"etcdAPI\":\"\(ReleaseVersion.etcd)\","
                    + "\"commit\":\"\(BuildCommit.hash)\",\"levels\":[\(levels)],\"platform\":\"linux/\(ReleaseVersion.architecture)\"}")
        case ["--help"], ["-h"]: return ManualAndCompletion.help("version")
        default:
            ServerCommand.printError("covey version: only -o table and -o json are supported, not: \(words.joined(separator: " "))")
            return 2
        }
        return 0
    }
}
