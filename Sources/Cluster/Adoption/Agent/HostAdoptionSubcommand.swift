// The part of `covey adopt` that runs on a host, over ssh and as root. It does not touch the server.
//
//     inspect   reports the etcd processes that listen on a peer port, and their settings; changes nothing
//     prepare   links the server's certificates to where the agent expects them, and gives the agent access to the data
//
// Any local user can start a process named etcd with any arguments. A process therefore counts only if it owns a listening socket on the
// member's peer port, runs in a system unit, and has an executable that only root can change.

import Glibc
import Host
import IO
import Inventory
import JSON
import Linux
import Rules
import Systemd
import YAML

struct HostAdoptionSubcommand {
    let directories: AgentPaths
    /// The user that must own the executable.
    var executableOwner: UInt32 = 0

    private struct Refusal: Error, CustomStringConvertible { var description: String }

    func run(_ phase: String) -> Int32 {
        do {
            let input = try JSONValue(parsing: TerminalInput.read())
            switch phase {
            case "inspect": TerminalOutput.data(try inspect(input).text() + "\n")
            case "prepare":
                try prepare(input)
                TerminalOutput.data("{}\n")
            default: throw Refusal(description: "`covey agent adopt` is used internally by `covey adopt`; expected inspect or prepare")
            }
            return 0
        } catch {
            TerminalOutput.problem("\(error)", of: "agent adopt")
            return 3
        }
    }

    // MARK: Inspecting

    func inspect(_ input: JSONValue) throws -> JSONValue {
        let found = try servers(input)
        return .object([
            .init("processes", .array(found.accepted.map(\.process.json))), .init("rejected", .array(found.rejected.map { .string($0) })),
            .init("links", .object(try links(input))), .init("overrides", .array(try overrides(input).map { .string($0) })),
        ])
    }

    /// The flags that the host's overrides set.
    private func overrides(_ input: JSONValue) throws -> [String] {
        guard let cluster = input["cluster"]?.string, ValidatedName(cluster) != nil else { return [] }
        return try LocalOverride.all(directories[cluster], on: LinuxDisk()).map(\.flag)
    }

    /// The links that an earlier `prepare` has made. The administrator may have replaced some with files.
    private func links(_ input: JSONValue) throws -> [JSONValue.Member] {
        guard let cluster = input["cluster"]?.string, ValidatedName(cluster) != nil else { return [] }
        let directory = directories.root + AdoptionDraft.directory(cluster)
        guard try FileSystem.exists(directory) else { return [] }
        return try FileSystem.names(in: directory).sorted().compactMap { name in
            do throws(SystemError) {
                return .init(name, .string(String(try FileSystem.linkTarget("\(directory)/\(name)").trimmingPrefix(directories.root))))
            } catch {
                guard error.code == EINVAL else { throw error }
                return nil
            }
        }
    }

    private typealias Server = (process: EtcdProcess, user: ProcessUser)

    /// The processes that listen on the request's peer port. `rejected` has the reason for each that does not count.
    private func servers(_ input: JSONValue) throws -> (accepted: [Server], rejected: [String]) {
        guard let port = input["peerPort"]?.int64.flatMap({ UInt16(exactly: $0) }) else {
            throw Refusal(description: "the request has no valid peer port")
        }
        let sockets = try listeningSockets(port)
        var (accepted, rejected): ([Server], [String]) = ([], [])
        for pid in try FileSystem.names(in: directories.root + "/proc").compactMap({ Int32($0) }).sorted() {
            let path = "\(directories.root)/proc/\(pid)"
            // Processes exit and close descriptors during the scan. One that cannot be examined is not trusted.
            let descriptors = bestEffort { try FileSystem.names(in: path + "/fd") } ?? []
            let targets = descriptors.lazy.compactMap { name in bestEffort { try FileSystem.linkTarget("\(path)/fd/\(name)") } }
            guard targets.contains(where: sockets.contains) else { continue }
            do {
                var found = try server(path)
                // etcd has no such file.
                found.process.isCovey = targets.contains { $0.hasSuffix("/member/lock") }
                if let data = found.process.settings["data-dir"], directories.root.isEmpty {
                    let member = "/" + (data.split(separator: "/") + ["member"]).joined(separator: "/")
                    let log = found.process.settings["wal-dir"].flatMap {
                        $0.isEmpty ? nil : "/" + $0.split(separator: "/").joined(separator: "/")
                    }
                    let points = try MountTable(reading: path + "/mountinfo").mounts.map(\.path)
                    found.process.nestedMounts = points.filter { MountTable.isPath($0, within: member) || $0 == log }
                }
                accepted.append(found)
            } catch { rejected.append("process \(pid) listens on port \(port), but \(error)") }
        }
        return (accepted, rejected)
    }

    /// The sockets as their descriptors' link targets: `socket:[INODE]`.
    private func listeningSockets(_ port: UInt16) throws -> Set<String> {
        // tcp6 does not exist if IPv6 is disabled.
        let tables = try ["tcp", "tcp6"].filter { try $0 == "tcp" || FileSystem.exists("\(directories.root)/proc/net/\($0)") }
        var found: Set<String> = []
        for line in try tables.flatMap({ try fields("\(directories.root)/proc/net/\($0)", separator: 10) }) {
            let columns = line.split(separator: " ")
            guard columns.count > 9, columns[3] == "0A", let local = columns[1].split(separator: ":").last else { continue }
            if UInt16(local, radix: 16) == port { found.insert("socket:[\(columns[9])]") }
        }
        return found
    }

    private func server(_ path: String) throws -> Server {
        let status = try fields(path + "/status", separator: 10)
        guard let user = ProcessUser(status: status) else { throw Refusal(description: "its user is unknown") }
        let words = try fields(path + "/cmdline", separator: 0)
        // Gateways and proxies are subcommands of the same binary.
        guard words.first?.split(separator: "/").last == "etcd", words.dropFirst().first?.hasPrefix("-") != false else {
            throw Refusal(description: "it is not an etcd server")
        }
        var found = EtcdProcess(
            binary: try binary(path), arguments: Array(words.dropFirst()),
            environment: try fields(path + "/environ", separator: 0).filter { $0.hasPrefix("ETCD_") },
            controlGroups: try fields(path + "/cgroup", separator: 10),
            isMain: status.contains { $0.hasPrefix("PPid:") && $0.split(whereSeparator: \.isWhitespace).last == "1" })
        guard found.runsInSystemUnit else { throw Refusal(description: "it does not run in a system service or a static pod") }
        if case .unit(let unit) = found.supervisor, directories.root.isEmpty {
            let bus = try SystemdDBusClient()
            found.boundUnits = try ["BoundBy", "RequisiteOf"].flatMap { try bus.dependents(of: unit, by: $0) }
        }
        guard let file = found.filePath else { return (found, user) }
        // Use the process's view of the file system, which may be a container's.
        guard let readable = try user.readableFile(file, root: path + "/root") else {
            throw Refusal(description: "its user cannot read its configuration file \(file)")
        }
        do { found.file = try Self.settings(FileSystem.read(readable)) } catch { throw Refusal(description: "\(file): \(error)") }
        return (found, user)
    }

    /// The path of the executable, even if the file has been replaced since the process started.
    private func binary(_ process: String) throws -> String {
        let target = try FileSystem.linkTarget(process + "/exe")
        let path = target.hasSuffix(" (deleted)") ? String(target.dropLast(10)) : target
        // The inventory will name the file at that path on the host, which need not be the running one.
        for case let status? in [try FileSystem.status(process + "/exe"), try FileSystem.statusIfExists(path)] {
            guard status.isRegularFile, status.user == executableOwner, status.mode & 0o022 == 0 else {
                throw Refusal(description: "its executable \(path) is not owned by root, or is writable by others")
            }
        }
        return path
    }

    /// The settings of a YAML file, by path: `client-transport-security.cert-file`.
    static func settings(_ bytes: [UInt8]) throws(YAMLError) -> [String: String] {
        try (YAMLNode.parse(bytes)?.asEtcdReadsIt()).map { flattened($0) } ?? [:]
    }

    private static func flattened(_ node: YAMLNode, below path: String = "") -> [String: String] {
        switch node.content {
        case .scalar(let text, _): return node.scalar == .null ? [:] : [path: text]
        case .sequence(let items):
            let texts = items.compactMap { item -> String? in if case .scalar(let text, _) = item.content { text } else { nil } }
            return [path: texts.joined(separator: ",")]
        case .mapping(let entries):
            var all: [String: String] = [:]
            for entry in entries {
                guard case .scalar(let key, _) = entry.key.content else { continue }
                all.merge(flattened(entry.value, below: path.isEmpty ? key : "\(path).\(key)")) { first, _ in first }
            }
            return all
        }
    }

    private func fields(_ path: String, separator: UInt8) throws(SystemError) -> [String] {
        try FileSystem.read(path, bytesMax: 256 << 20).split(separator: separator).map { String(decoding: $0, as: UTF8.self) }
    }

    // MARK: Preparing

    func prepare(_ input: JSONValue) throws {
        guard let cluster = input["cluster"]?.string, ValidatedName(cluster) != nil, let files = input["files"]?.members
        else { throw Refusal(description: "the prepare request is incomplete") }
        let users = files.isEmpty ? [] : try servers(input).accepted.map(\.user)
        let links = try files.map { file in
            guard isPlainName(file.name) else { throw Refusal(description: "\(QuotedScalar.text(file.name)) is not a file name") }
            return (name: file.name, target: try certificate(file.value, readableBy: users))
        }
        let directory = directories.root + AdoptionDraft.directory(cluster)
        // The server's user must be able to traverse the configuration directory.
        try FileSystem.makeDirectories(directories[cluster].configuration, mode: 0o755)
        if !links.isEmpty { try FileSystem.makeDirectories(directory, mode: 0o750) }
        for link in links {
            try FileSystem.remove("\(directory)/\(link.name)")
            try FileSystem.makeSymbolicLink("\(directory)/\(link.name)", to: directories.root + link.target)
        }
    }

    private func path(_ value: JSONValue) throws -> String {
        guard let path = value.string.flatMap({ ValidatedPath($0) }) else {
            throw Refusal(description: "\(QuotedScalar.printable(value.text())) is not \(ValidatedPath.allowed)")
        }
        return path.description
    }

    private func certificate(_ value: JSONValue, readableBy users: [ProcessUser]) throws -> String {
        let target = try path(value)
        guard !["/home/", "/root/", "/tmp/", "/var/tmp/", "/run/user/", "/run/credentials/"].contains(where: target.hasPrefix) else {
            throw Refusal(
                description: "\(target): the agent cannot read home, temporary or credential directories; move the file under /etc")
        }
        guard !users.isEmpty else { throw Refusal(description: "no etcd server listens on the peer port; start it and try again") }
        guard try users.allSatisfy({ try $0.readableFile(target, root: directories.root) != nil }) else {
            throw Refusal(description: "\(target) is not readable by the etcd server's user; check its owner and mode")
        }
        do throws(SystemError) { _ = try FileSystem.status(directories.root + target) } catch {
            guard error.code == EPERM else { throw error }
            throw Refusal(
                description:
                    "\(target) leads through a symbolic link in a directory that a user other than root can change, which the agent "
                    + "does not follow; give etcd the path of the file itself, or let root own that directory")
        }
        return target
    }
}
