// One executable that contains many programs. The sub-command selects one, or the name by which it was called (a link named etcd,
// etcdctl, etcdutl).

import CLI
import Compatibility
import Control
import Crypto
import Daemon
import Glibc
import Linux
import Primitives

@main enum Program {
    static func main() {
        OpenSSLExit.leavesAllAsItIs()
        ChecksumInstruction.use()
        var words = CommandLine.arguments
        let path = words.isEmpty ? "covey" : words.removeFirst()
        let name = path.split(separator: "/").last.map(String.init) ?? path
        exit(run(name, words))
    }

    private static func run(_ name: String, _ words: [String]) -> Int32 {
        if name == "etcd" { return server(words, calledAs: "etcd") }
        if name == "etcdctl" { return CtlProgram.run(arguments: words, calledAs: "etcdctl") }
        if name == "etcdutl" { return UtilProgram.run(arguments: words, calledAs: "etcdutl") }
        guard let first = words.first else {
            print(help)
            return 0
        }
        if let code = Commands.run(words) { return code }
        let rest = Array(words.dropFirst())
        switch first {
        case "server":
            // Any other stray word is refused as etcd refuses it.
            let proxies = ["gateway", "grpc-proxy"]
            if let word = rest.first, !word.isEmpty, !proxies.contains(word), !Suggestions.intended(by: word, among: proxies).isEmpty {
                return refuse(word, below: "covey server", among: proxies)
            }
            return server(rest, calledAs: "covey server")
        case "ctl": return CtlProgram.run(arguments: rest, calledAs: "covey ctl")
        // The same as `covey ctl du`: they are looked for among the commands for clusters.
        case "du", "quota": return CtlProgram.run(arguments: words, calledAs: "covey ctl")
        case "util": return UtilProgram.run(arguments: rest, calledAs: "covey util")
        case "man", "completion":
            if rest.contains(where: { ["--help", "-h"].contains($0) }) { return Documents.help(first) }
            return first == "man" ? Documents.manual(rest) : Documents.completion(rest)
        case "version", "--version": return version(rest)
        case "help", "--help", "-h":
            // `covey help apply` is `covey apply --help`.
            if let topic = rest.first, !topic.hasPrefix("-"), topic != "help" {
                return ["etcd", "etcdctl", "etcdutl"].contains(topic)
                    ? run(topic, rest.dropFirst() + ["--help"]) : run(name, rest + ["--help"])
            }
            print(help)
            return 0
        default:
            let own = ["server", "ctl", "du", "quota", "util", "man", "completion", "version", "help"]
            return refuse(first, below: "covey", among: Commands.tree.command.listed.map(\.name) + own)
        }
    }

    private static func refuse(_ word: String, below command: String, among names: [String]) -> Int32 {
        let failure = CommandLineFailure.unknownCommand(word, root: command, suggestions: Suggestions.intended(by: word, among: names))
        ServerProgram.complain("covey: \(failure)\nRun '\(command) --help' for usage.")
        return 2
    }

    private static func server(_ words: [String], calledAs name: String) -> Int32 {
        ServerProgram.run(words, calledAs: name) { directory, wal, isWanted, objection, report in
            UtilProgram.takeOver(directory, wal: wal, isWanted: isWanted, objection: objection, report: report)
        }
    }

    private static func version(_ words: [String]) -> Int32 {
        switch words {
        case [], ["-o", "table"], ["--output", "table"], ["--output=table"]:
            print("covey \(ProgramVersion.covey) (etcd API \(ProgramVersion.etcd), linux/\(ProgramVersion.architecture))")
        case ["-o", "json"], ["--output", "json"], ["--output=json"], ["-o=json"], ["-ojson"]:
            let levels = Level.all.map { "\"\($0)\"" }.joined(separator: ",")
            print(
                "{\"schemaVersion\":1,\"version\":\"\(ProgramVersion.covey)\",\"etcdAPI\":\"\(ProgramVersion.etcd)\","
                    + "\"levels\":[\(levels)],\"platform\":\"linux/\(ProgramVersion.architecture)\"}")
        case ["--help"], ["-h"]: print("covey version [-o table|json]: what this is")
        default:
            ServerProgram.complain("covey version: it only takes -o json: \(words.joined(separator: " "))")
            return 2
        }
        return 0
    }

    private static let help = """
        covey: an etcd-compatible server, its tools, and the agent that runs clusters of it

          covey server    start a member; flags as etcd's (covey server --help)
          covey ctl       talk to a server: keys, watches, leases, members, users (covey ctl --help)
          covey du        which prefixes take the room; quota: how much they may take; who: who changed a key last
          covey util      work on snapshot files and data directories, without a server (covey util --help)
          covey up        a cluster on this machine, from an inventory (covey up --help)
          covey enroll    give hosts their agents' identities; then: preflight, apply
          covey status    the members of a cluster and how they are; doctor says what to do, op and audit what was done
          covey ui        the same as a page in a browser, live, with the last hours; covey top: how busy members are
          covey member    add, remove, replace, rebuild; also: restart, upgrade, rollback, finalize, pause, decommission
          covey certs     certificates; also: ca (authorities), operator (colleagues), artifact (signed programs)
          covey backup    take, list, prove and read backups; restore goes on from one, recover after most members are lost
          covey kubeadm   what a Kubernetes control plane needs to use the cluster; also: env
          covey agent     the daemon of a host, which does what those ask
          covey validate  check an inventory; also: init, plan, render, schema
          covey man       manual pages; covey completion: for bash, zsh and fish
          covey version   what this is (-o json)
          covey help X    the same as covey X --help

        Called as etcd it is the server, as etcdctl and etcdutl those tools.
        """
}
