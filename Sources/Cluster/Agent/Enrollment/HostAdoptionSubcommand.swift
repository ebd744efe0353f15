// What `covey adopt` does on a host that may have no agent yet, over ssh and as root:
//
//     inspect   which servers of etcd run here, and what they were started with; nothing is changed
//     prepare   links to the certificates its server uses, where the agent looks for them, and the agent's way to the data
//
// The server itself is not touched.

import Crypto
import Glibc
import Host
import JSON
import Linux
import Operations
import Planner
import Primitives
import YAML

struct HostAdoptionSubcommand {
    let directories: AgentPaths

    private struct Refusal: Error, CustomStringConvertible { var description: String }

    func run(_ phase: String) -> Int32 {
        do {
            let input = try JSONValue(parsing: TerminalInput.read())
            switch phase {
            case "inspect": TerminalOutput.data(JSONValue.object([.init("processes", .array(processes().map(\.json)))]).text() + "\n")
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

    // MARK: Looking

    /// Servers, and not the gateways and proxies that are the same program.
    private func processes() -> [EtcdProcess] {
        // Without /proc no server is found, and the adoption is refused.
        (bestEffort { try FileSystem.names(in: directories.root + "/proc") } ?? []).compactMap { Int32($0) }.sorted().compactMap(process)
    }

    private func process(_ number: Int32) -> EtcdProcess? {
        let place = "\(directories.root)/proc/\(number)"
        let words = texts(place + "/cmdline")
        guard let first = words.first, first.split(separator: "/").last == "etcd", words.dropFirst().first?.hasPrefix("-") != false else {
            return nil
        }
        var found = EtcdProcess(
            binary: binary(place, first), arguments: Array(words.dropFirst()),
            environment: texts(place + "/environ").filter { $0.hasPrefix("ETCD_") },
            controlGroups: lines(place + "/cgroup"),
            isMain: lines(place + "/status").contains { $0.hasPrefix("PPid:") && $0.split(whereSeparator: \.isWhitespace).last == "1" })
        guard let path = found.filePath else { return found }
        // As the process sees it, which may be in a container.
        do {
            found.file = try Self.settings(FileSystem.read(place + "/root" + path))
        } catch { found.problem = "cannot read the etcd configuration file: \(error)" }
        return found
    }

    /// A program that was replaced since is still named by its path.
    private func binary(_ place: String, _ typed: String) -> String {
        let path = bestEffort { try FileSystem.linkTarget(place + "/exe") } ?? ""
        return path.isEmpty ? typed : path.hasSuffix(" (deleted)") ? String(path.dropLast(10)) : path
    }

    /// Of a file in YAML, by path: `client-transport-security.cert-file`.
    static func settings(_ bytes: [UInt8]) throws(YAMLError) -> [String: String] { try YAMLNode.parse(bytes).map { flattened($0) } ?? [:] }

    private static func flattened(_ node: YAMLNode, below path: String = "") -> [String: String] {
        switch node.content {
        case .scalar(let text, _): return [path: text]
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

    /// Divided by zero bytes. What cannot be read is another user's, or has ended.
    private func texts(_ path: String) -> [String] {
        (bestEffort { try FileSystem.read(path) } ?? []).split(separator: 0).map { String(decoding: $0, as: UTF8.self) }
    }

    private func lines(_ path: String) -> [String] {
        (bestEffort { try FileSystem.read(path) } ?? []).split(separator: 10).map { String(decoding: $0, as: UTF8.self) }
    }

    // MARK: Preparing

    private func prepare(_ input: JSONValue) throws {
        guard let cluster = input["cluster"]?.string, isPlainName(cluster), let directory = input["directory"]?.string,
            directory.hasPrefix("/"),
            let files = input["files"]?.members, let data = input["data"]?.array?.compactMap(\.string)
        else { throw Refusal(description: "the prepare request is incomplete") }
        let place = directories.root + directory
        // The server's user passes through the first of them.
        try FileSystem.makeDirectories(directories.configuration(cluster), mode: 0o755)
        // A cluster without TLS has none.
        if !files.isEmpty { try FileSystem.makeDirectories(place, mode: 0o750) }
        for file in files {
            guard let target = file.value.string, !file.name.contains("/"), try FileSystem.exists(directories.root + target) else {
                throw Refusal(description: "\(file.value.string ?? file.name) does not exist")
            }
            guard !["/home/", "/root/", "/tmp/", "/var/tmp/", "/run/user/"].contains(where: target.hasPrefix) else {
                throw Refusal(description: "\(target): the agent cannot read home or temporary directories; move the file under /etc")
            }
            let link = "\(place)/\(file.name)"
            try FileSystem.remove(link)
            try FileSystem.makeSymbolicLink(link, to: directories.root + target)
        }
        try allowDataAccess(cluster, data)
    }

    /// The agent's own unit lets it write to the usual places only. Others are named here; it is started again when it gets its identity.
    private func allowDataAccess(_ cluster: String, _ data: [String]) throws {
        let usual = ["/var/lib/covey/", "/var/lib/etcd/"]
        let others = data.filter { path in !usual.contains { (path + "/").hasPrefix($0) } }
        let path = "\(directories.root)/etc/systemd/system/covey-agent.service.d/40-data-\(cluster).conf"
        guard !others.isEmpty else { return }
        try FileSystem.makeDirectories(String(path[..<(path.lastIndex(of: "/") ?? path.endIndex)]), mode: 0o755)
        let text =
            "# Where the adopted member of cluster \(cluster) has its data.\n[Service]\nReadWritePaths=-\(others.joined(separator: " -"))\n"
        try FileSystem.write(Array(text.utf8), to: path, mode: 0o644)
    }
}
