// Generates manual pages and shell completion for the whole executable, from the definitions that also parse command lines and
// print help. The package contains the results; `covey man` lists the pages.

import CLI
import Daemon
import Etcdctl
import Etcdutl
import Primitives

enum ManualAndCompletion {
    /// Handles `covey man` and `covey man covey-ctl.1`.
    static func manual(_ words: [String]) -> Int32 {
        guard let name = words.first else {
            for page in pages { print(page.name) }
            return 0
        }
        guard let page = pages.first(where: { $0.name == name || $0.name.dropLast(2) == name }) else {
            ServerCommand.printError("covey man: there is no page \(name); `covey man` lists all pages")
            return 2
        }
        print(page.text(), terminator: "")
        return 0
    }

    static func completion(_ words: [String]) -> Int32 {
        guard words.count == 1, let shell = Shell(rawValue: words[0]) else {
            ServerCommand.printError("covey completion: specify a shell: bash, zsh or fish")
            return 2
        }
        print(ShellCompletion(root: everything).script(for: shell), terminator: "")
        return 0
    }

    /// Prints the help of `covey man`, `covey completion` or `covey version`.
    static func help(_ name: String) -> Int32 {
        guard let command = everything.find([name]) else { unreachable("no command is called \(name)") }
        print(WrappedHelpFormatter(root: everything).text([name], command), terminator: "")
        return 0
    }

    // MARK: Parts

    private struct Page {
        /// The file name, such as `covey-ctl.1`.
        var name: String
        var text: () -> String
    }

    private static var pages: [Page] {
        var pages = [
            Page(name: "covey.1") { overview },
            Page(name: "covey-ctl.1") { toolPage(EtcdctlMain.commands, "command line client for etcd-compatible servers", "ETCDCTL") },
            Page(name: "covey-util.1") {
                toolPage(EtcdutlMain.commands, "work on snapshot files and data directories", nil)
            },
            Page(name: "covey-server.8") { ServerCommand.manual("covey server") },
        ]
        for command in ClusterCommands.tree.command.visibleCommands {
            let section = daemons.contains(command.name) ? 8 : 1
            pages.append(Page(name: "covey-\(command.name).\(section)") { subcommandPage(command, section) })
        }
        return pages
    }

    private static let daemons = ["agent"]

    private static var overview: String {
        ManPage(
            program: "covey", summary: "an etcd-compatible server, its tools, and the commands that run clusters of it",
            description:
                "A single binary whose first argument selects the command. Invoked as etcd, etcdctl or etcdutl, "
                + "it behaves like that tool.",
            sections: [
                (
                    "FILES",
                    """
                    /etc/covey/CLUSTER/server.yaml: the configuration of this host's member, read by covey\u{2d}server@CLUSTER.service

                    /var/lib/covey/CLUSTER: its data; removing the package leaves it
                    """
                ),
                (
                    "SEE ALSO",
                    "covey-server(8), covey-ctl(1), covey-util(1), "
                        + ClusterCommands.tree.command.visibleCommands.map {
                            "covey-\($0.name)(\(daemons.contains($0.name) ? 8 : 1))"
                        }.joined(separator: ", ")
                ),
            ]
        ).text(ClusterCommands.tree.command)
    }

    private static func toolPage(_ root: Command, _ summary: String, _ prefix: String?) -> String {
        ManPage(program: root.name, summary: summary, description: root.summary, environmentPrefix: prefix).text(root)
    }

    private static func subcommandPage(_ command: Command, _ section: Int) -> String {
        let page = ManPage(
            program: "covey \(command.name)", section: section, summary: command.summary,
            description: command.description, sections: [("SEE ALSO", "covey(1)")])
        if command.commands.isEmpty { return page.text(of: command) }
        return page.text(command)
    }

    /// All commands in one tree: those of the operator, the tools and the server.
    static var everything: Command {
        var root = ClusterCommands.tree.command
        root.commands += [
            below("ctl", EtcdctlMain.commands), below("util", EtcdutlMain.commands),
        ]
        root.commands += [
            Command("server", "", "start a member", options: ServerCommand.options),
            Command("man", "[PAGE]", "print a manual page, or list them"),
            Command("completion", "bash|zsh|fish", "print completion for a shell"),
            Command(
                "version", "", "print the version",
                options: [Option("output", .text, default: "table", shorthand: "o", "Output format.", choices: ["table", "json"])]),
        ]
        return root
    }

    private static func below(_ name: String, _ tool: Command) -> Command {
        var group = Command(name, "", tool.summary, commands: tool.commands)
        group.sharedOptions = tool.options
        return group
    }
}
