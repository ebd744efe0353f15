// One invocation of `covey util`: its parsed arguments, the emulated release and the console.

import CLI
import EtcdToolSupport
import Formats
import Glibc
import Linux

struct UtilInvocation {
    let parsed: ParsedCommand
    let root: Command
    let release: EmulatedRelease
    let console: UtilConsole

    var arguments: [String] { parsed.arguments }
    var values: OptionValues { parsed.values }

    /// The arguments and options that may name an existing data directory.
    var directories: [String] {
        let options = ["data-dir", "wal-dir"].filter { name in parsed.command.options.contains { $0.name == name } }.compactMap(path)
        guard ["snapshot restore", "import"].contains(parsed.name) else { return arguments.prefix(1) + options }
        // Root may fill another user's empty directory, but must not follow that user's link to one.
        let links = options.filter { path in bestEffort { try FileSystem.status(path, followingLinks: false) }?.isDirectory == false }
        return arguments.prefix(1) + links
    }

    /// The format of the data directory that the command creates.
    var dataFormat: DataFormat {
        values.option("data-format").flatMap { Int(values.text($0.name)) }.flatMap(DataFormat.init) ?? .newest
    }

    /// Returns the only argument, or throws if there is not exactly one.
    func singleArgument(_ refusal: String) throws(ToolError) -> String {
        guard arguments.count == 1 else { throw .arguments(refusal) }
        return arguments[0]
    }

    func style() throws(ToolError) -> OutputStyle {
        guard let format = OutputFormat(rawValue: values.text("write-out")) else {
            throw ToolError(.badFeature, "unsupported output format")
        }
        return OutputStyle(format, level: release.reportedVersion)
    }

    /// Locks the database against etcd, waiting up to --timeout (0 waits forever). Returns false if etcd still has it open.
    func lock(_ database: BoltFile) -> Bool {
        let timeout = values.duration("timeout")
        let end = Clock.monotonic() + UInt64(max(0, timeout))
        while !database.lock() {
            guard values.isSet("timeout"), timeout == 0 || Clock.monotonic() < end else { return false }
            usleep(50_000)
        }
        return true
    }

    /// The value of a path option; nil if it is unset or empty.
    func path(_ option: String) -> String? {
        let text = values.text(option)
        return text.isEmpty ? nil : text
    }
}
