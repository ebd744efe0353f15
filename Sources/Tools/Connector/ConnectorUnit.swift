// Installs and removes the systemd unit of one connector, with its user and its directory.

import AgentProtocol
import Glibc
import IO
import Inventory
import Linux
import Operations
import Rules
import Systemd

struct ConnectorUnit {
    /// A copy, which outlives a download, a package and an agent on the same host. SELinux lets systemd run it here.
    private static let binary = "/opt/covey-connector/bin/covey"

    let directory: ConnectorDirectory
    private let application: String
    private let user: String

    private var name: String { "covey-connector@\(application).service" }
    private var path: String { "/etc/systemd/system/\(name)" }

    /// Without `user`, it keeps the one that it has, or gets one of its own.
    init(_ application: String, user: String?) throws {
        guard geteuid() == 0 else { throw OperationError(.refused, text: "this needs root; run it with sudo") }
        guard SystemdDBusClient.isPresent else {
            throw OperationError(.refused, text: "this host does not run systemd. Use --directory, and then --serve")
        }
        umask(0o022)
        if let user, SystemAccount.ids(user) == nil { throw OperationError(.usage, text: "this host has no user \(user.reported)") }
        let installed = try FileSystem.readIfExists("/etc/systemd/system/covey-connector@\(application).service") ?? []
        let present = String(decoding: installed, as: UTF8.self).split(separator: "\n").first { $0.hasPrefix("User=") }?.dropFirst(5)
        self.application = application
        // A user's name has at most 31 characters. Two applications that shared a user could read each other's keys.
        let own = application.count <= 20 ? application : "\(application.prefix(12))-\(InventoryHash.of(application).prefix(8))"
        self.user = (user == "root" ? nil : user ?? present.map(String.init)) ?? "connector-\(own)"
        directory = ConnectorDirectory(path: "\(ConnectorDirectory.parent)/\(application)")
    }

    func load() throws -> AgentPB.ConnectorState? { try Self.load(directory) }

    func portsOfOthers() throws -> [Int] {
        try FileSystem.namesIfExists(in: ConnectorDirectory.parent).filter { $0 != application }.compactMap { other in
            // Another connector's damage is reported by its own unit.
            bestEffort { try Self.load(ConnectorDirectory(path: "\(ConnectorDirectory.parent)/\(other)")) }?.map { Int($0.port) }
        }
    }

    /// A connector that needs no change keeps running, and so keeps its connections.
    func install(_ state: AgentPB.ConnectorState, isChanged: Bool) throws {
        try installBinary()
        if SystemAccount.ids(user) == nil { try Self.run("systemd-sysusers", "--inline", "u \(user) - \"Covey connector\"") }
        guard let owner = SystemAccount.ids(user) else { throw OperationError(text: "the user \(user) could not be created") }
        let text = Array(UnitFiles.connector(of: application, user: user, binary: Self.binary, directory: directory.path).utf8)
        if try isChanged || FileSystem.readIfExists(path) != text || !runsInstalledBinary() {
            if try FileSystem.exists(path) { try Self.run("systemctl", "stop", name) }
            try FileSystem.makeDirectories(ConnectorDirectory.parent, mode: 0o755)
            try FileSystem.makeDirectories(directory.path)
            try Self.run("chown", "-R", "-h", "\(owner.user):\(owner.group)", directory.path)
            try Self.asOwner(of: directory) { try directory.save(state) }
            try FileSystem.write(text, to: path, mode: 0o644)
            try Self.run("systemctl", "daemon-reload")
        }
        try Self.run("systemctl", "enable", "--quiet", "--now", name)
    }

    func remove() throws {
        guard try FileSystem.entryExists(path) || FileSystem.entryExists(directory.path) else {
            throw OperationError(.usage, text: "this host has no connector of \(application)")
        }
        if try FileSystem.entryExists(path) { try Self.run("systemctl", "disable", "--quiet", "--now", name) }
        if try FileSystem.entryExists(directory.path) { try FileSystem.removeTree(directory.path) }
        try FileSystem.remove(path)
        try Self.run("systemctl", "daemon-reload")
        if try FileSystem.namesIfExists(in: ConnectorDirectory.parent).isEmpty { try FileSystem.remove(Self.binary) }
        TerminalOutput.data("The connector of \(application) is removed. Delete its entry from the inventory too.\n")
    }

    /// False if the file has been replaced since the unit was started, perhaps for another connector.
    private func runsInstalledBinary() throws -> Bool {
        let output = try PipedProcess.run(["systemctl", "show", "--property=MainPID", "--value", name], input: []).output
        let process = String(decoding: output.prefix { $0 != UInt8(ascii: "\n") }, as: UTF8.self)
        return try FileSystem.exists("/proc/\(process)/exe") && FileSystem.linkTarget("/proc/\(process)/exe") == Self.binary
    }

    private func installBinary() throws {
        let (content, parent) = (try FileSystem.read("/proc/self/exe", bytesMax: 1 << 30), FileSystem.parent(of: Self.binary))
        try FileSystem.makeDirectories(parent, mode: 0o755)
        guard try !FileSystem.volume(of: parent).isMountedNoexec else {
            throw OperationError(.refused, text: "\(parent) is mounted noexec. Mount a file system without that option there")
        }
        guard try !FileSystem.exists(Self.binary) || FileSystem.read(Self.binary, bytesMax: 1 << 30) != content else { return }
        try FileSystem.write(content, to: Self.binary, mode: 0o755)
    }

    private static func load(_ directory: ConnectorDirectory) throws -> AgentPB.ConnectorState? {
        try FileSystem.exists(directory.path) ? asOwner(of: directory) { try directory.load() } : nil
    }

    /// The directory's owner could make its files links to root's.
    private static func asOwner<Value>(of directory: ConnectorDirectory, _ body: () throws -> Value) throws -> Value {
        let owner = try FileSystem.status(directory.path)
        guard setegid(owner.group) == 0, seteuid(owner.user) == 0 else { throw SystemError("switch to the owner of", directory.path) }
        let result = Result { try body() }
        guard seteuid(0) == 0, setegid(0) == 0 else { throw SystemError("switch back to root") }
        return try result.get()
    }

    private static func run(_ words: String...) throws {
        let outcome = try PipedProcess.run(words, input: []).outcome
        guard outcome == .exited(0) else { throw OperationError(text: "\(words.joined(separator: " ")) has failed: \(outcome)") }
    }
}
