// `covey inventory render`: prints the files of every host, or writes them into one directory per host. It can also render the shared
// units.

import CLI
import Crypto
import IO
import Inventory
import JSON
import Operations
import Telemetry

extension Subcommand {
    static let render = Subcommand.local(
        Command(
            "render", CommonOptions.inventory, "write the configuration files of every host, or the units that all hosts share",
            description: """
                By default, members are configured to join an existing cluster. Use --new only once, to bootstrap a new cluster.
                """,
            options: [
                CommonOptions.localFile,
                Option("output-dir", .text, "Directory to write to. Without it, the files are printed."),
                Option("new", .text, "Render the members of a new cluster. Takes a unique, random cluster token."),
                Option("units", .bool, "Render only the units that all hosts share. No inventory is read."),
            ]),
        unusedOptions: [.conflicts("units", "new")],
        alone: { $0.values.bool("units") ? RenderCommand.shared(directory: $0.values.text("output-dir")) : nil }
    ) { file, values in RenderCommand(file: file, directory: values.text("output-dir"), newToken: values.text("new")).run() }
}

private struct RenderCommand {
    let file: InventoryFile
    /// The directory to write to; empty to print the files instead.
    let directory: String
    /// With a token, the files are for the members of a new cluster; without one, for those of an existing cluster.
    let newToken: String

    func run() -> Int32 {
        let inventory = file.inventory
        var identity = MemberIdentity.existing(inventory)
        if !newToken.isEmpty {
            identity.state = .new
            identity.token = newToken
        }
        let files = inventory.voters.flatMap { host in HostFileRenderer.all(inventory, host, identity).map { (host.name, $0) } }
        return Self.put(files, under: directory)
    }

    /// Writes the units, users and directories that do not depend on a cluster.
    static func shared(directory: String) -> Int32 {
        let catalog = RenderedFile(path: "catalog/covey.catalog", text: JournalMessage.catalog)
        return put((UnitFiles.all + [catalog]).map { ("", RenderedFile(path: "/" + $0.path, text: $0.text)) }, under: directory)
    }

    /// Each file with its host; an empty name for files that all hosts share.
    private static func put(_ files: [(host: String, file: RenderedFile)], under directory: String) -> Int32 {
        var facts: [JSONValue] = []
        for (host, file) in files {
            let label = host.isEmpty ? "" : "\(host): "
            if directory.isEmpty && !TerminalOutput.isJSONMode.isSet { TerminalOutput.data("# \(label)\(file.path)\n\(file.text)\n") }
            let path = host.isEmpty ? directory + file.path : "\(directory)/\(host)\(file.path)"
            do throws(PKIError) { if !directory.isEmpty { try write(file.text, to: path) } } catch {
                TerminalOutput.problem("\(error)", of: "inventory render")
                return 1
            }
            facts.append(
                .object([
                    .init("host", .string(host)), .init("path", .string(directory.isEmpty ? file.path : path)),
                    .init("text", .string(file.text)),
                ]))
        }
        if TerminalOutput.isJSONMode.isSet { TerminalOutput.json(["files": .array(facts)]) }
        return 0
    }

    private static func write(_ text: String, to path: String) throws(PKIError) {
        if let slash = path.lastIndex(of: "/") { try PKIFileSystem.local.makeDirectories(String(path[..<slash]), mode: 0o755) }
        try PKIFileSystem.local.write(Array(text.utf8), to: path, mode: 0o644)
    }
}
