// Data that was moved aside. The agent never deletes it.
//
//     /var/lib/covey/quarantine/TIME-REASON/{member,manifest.json}     or below the data directory, if that is a mount point or elsewhere
//     WAL.quarantine-TIME-REASON                                       the entry's write-ahead log, if that has its own directory
//     /var/lib/covey/NAME.quarantine-index                             the data and log directories that have had entries, a line each
//
// The index outlives the agent's own state, so entries are found after an uninstallation, and whatever the inventory says by then.

import Advice
import AgentProtocol
import Formats
import Glibc
import Inventory
import JSON
import Linux
import Primitives
import Rules

package struct Quarantine {
    private let machine: Machine

    package init(_ machine: Machine) { self.machine = machine }

    private struct Location: Hashable {
        let data: String
        let log: String?
        var line: String { [data, log].compactMap(\.self).joined(separator: " ") + "\n" }

        func log(of name: String) -> String? { log.map { "\($0).quarantine-\(name)" } }
    }

    private var current: Location {
        Location(data: machine.paths.data(machine.inventory), log: machine.paths.separateLog(machine.inventory))
    }
    private var index: String { machine.paths.data(nil) + ".quarantine-index" }

    /// In the order of preference. Only above the default data directory is there a directory of Covey's.
    private func directories(_ data: String) -> [String] {
        (data == machine.paths.data(nil) ? [FileSystem.parent(of: data), data] : [data]).map {
            $0 + "/quarantine" + machine.paths.agent.instance.suffix
        }
    }

    private func indexedLocations() throws -> [Location] {
        String(decoding: try machine.disk.readIfExists(index) ?? [], as: UTF8.self).split(separator: "\n").compactMap { line in
            let paths = line.split(separator: " ").map(String.init)
            return paths.first.map { Location(data: $0, log: paths.dropFirst().first) }
        }
    }

    private func indexCurrentLocation() throws {
        guard case let known = try indexedLocations(), !known.contains(current) else { return }
        try machine.disk.makeDirectories(FileSystem.parent(of: index), mode: 0o711)
        try machine.disk.write(Array((known + [current]).map(\.line).joined().utf8), to: index, mode: 0o600)
    }

    /// Moves the member's data into a new entry, and returns the entry's path.
    func add(reason: String, operation: String) throws(AgentError) -> String {
        invariant(isPlainName(reason), "the reason is part of one directory's name")
        try machine.perform { try indexCurrentLocation() }
        #if PLANTED_DEFECTS
            if PlantedDefect.deleteInsteadOfQuarantine.isPlanted {
                try machine.perform { try machine.disk.removeTree(current.data + "/member") }
            }
        #endif
        let (owner, directories) = (MemberData(machine).read(), directories(current.data))
        let time = machine.disk.unusedTimestamp(machine.now) { time in directories.map { "\($0)/\(time)-\(reason)" } }
        let name = "\(time)-\(reason)"
        let manifest = JSONValue.object([
            .init("cluster", .string(machine.cluster)), .init("uid", .string(machine.host.uid)), .init("time", .number(time)),
            .init("reason", .string(reason)), .init("operation", .string(operation)), .init("token", .string(owner.token)),
            .init("clusterID", .string(hex16(owner.clusterId))), .init("memberID", .string(hex16(owner.memberId))),
        ])
        let path = try machine.perform {
            do { return try move(to: "\(directories[0])/\(name)", manifest) } catch let error as SystemError
                where error.code == EXDEV && directories.count > 1
            {
                return try move(to: "\(directories[1])/\(name)", manifest)
            }
        }
        machine.crashPoint("quarantine/moved")
        try moveSeparateLog(to: name)
        try machine.perform { try machine.disk.remove(MemberData(machine).labelFile(machine.inventory)) }
        return path
    }

    private func move(to path: String, _ manifest: JSONValue) throws -> String {
        try machine.disk.makeDirectories(path, mode: 0o755)
        try machine.disk.write(Array(PrettyJSON.text(manifest).utf8), to: path + "/manifest.json", mode: 0o600)
        do { try machine.disk.rename(current.data + "/member", to: path + "/member") } catch {
            // The data is there if only the sync has failed.
            bestEffort {
                guard try !machine.disk.exists(path + "/member") else { return }
                try machine.disk.remove(path + "/manifest.json")
                try machine.disk.removeEmptyDirectory(path)
            }
            throw error
        }
        return path
    }

    private func moveSeparateLog(to name: String) throws(AgentError) {
        guard let log = current.log, let target = current.log(of: name), try machine.exists(log) else { return }
        try machine.move(log, to: target)
    }

    /// Moves a separate write-ahead log aside that has no data any more, because the data was lost or a quarantine was interrupted. A new
    /// member must not start on it.
    package func moveOrphanedLog() throws(AgentError) {
        guard let log = current.log, MemberData(machine).read().state == .absent,
            try machine.perform({ try WALMemberIdentity(log: log, on: machine.disk) }) != nil, try machine.unit().mainProcess == 0
        else { return }
        let last = try machine.perform { try entries(at: [current]) }.last
        let interrupted = last.flatMap { $0.log == nil ? $0.entry.name : nil }
        try moveSeparateLog(to: interrupted ?? "\(machine.now)-orphaned")
        try machine.makeDataDirectory(log)
    }

    /// The entries of this cluster, oldest first.
    package func entries() throws(AgentError) -> [AgentPB.QuarantinedData] { try allEntries().map(\.entry) }

    private typealias Found = (entry: AgentPB.QuarantinedData, log: String?)

    private func allEntries() throws(AgentError) -> [Found] { try machine.perform { try entries(at: [current] + indexedLocations()) } }

    private func entries(at locations: [Location]) throws -> [Found] {
        var found: [String: Found] = [:]
        for location in locations {
            for directory in directories(location.data) {
                for name in try machine.disk.namesIfExists(in: directory).filter(isPlainName) {
                    // A data directory may have been used with several log directories.
                    guard case let path = "\(directory)/\(name)", found[path]?.log == nil else { continue }
                    let log = try location.log(of: name).flatMap { try machine.disk.exists($0) ? $0 : nil }
                    found[path] = try entry(name, at: path, log: log).map { ($0, log) }
                }
            }
        }
        return found.values.sorted { ($0.entry.time, $0.entry.path) < ($1.entry.time, $1.entry.path) }
    }

    private func entry(_ name: String, at path: String, log: String?) throws -> AgentPB.QuarantinedData? {
        guard try machine.disk.exists(path + "/member") else { return nil }
        // Data with a damaged manifest is still listed, because it may be the only copy.
        let manifest = try machine.disk.readIfExists(path + "/manifest.json").flatMap { try? JSONValue(parsing: $0) }
        guard manifest?["uid"]?.string ?? machine.host.uid == machine.host.uid else { return nil }
        func id(_ field: String) -> UInt64 { manifest?[field]?.string.flatMap { UInt64($0, radix: 16) } ?? 0 }
        return AgentPB.QuarantinedData(
            name: name, path: path, time: manifest?["time"]?.int64 ?? 0, reason: manifest?["reason"]?.string ?? "",
            operation: manifest?["operation"]?.string ?? "",
            data: .init(state: .present, token: manifest?["token"]?.string ?? "", clusterId: id("clusterID"), memberId: id("memberID")),
            bytes: try size(path + "/member") + (log.map { try size($0) } ?? 0))
    }

    private func size(_ path: String, depth: Int = 0) throws -> UInt64 {
        guard depth < 8, let status = try machine.disk.statusIfExists(path, followingLinks: false) else { return 0 }
        guard status.isDirectory else { return UInt64(clamping: status.allocatedBytes) }
        return try machine.disk.names(in: path).reduce(0) { $0 &+ (try size("\(path)/\($1)", depth: depth + 1)) }
    }

    /// Makes an entry readable for the offline tool, which runs as `owner`, and returns its directories.
    func open(_ name: String, for owner: (user: UInt32, group: UInt32)?) throws(AgentError) -> (data: String, wal: String?) {
        guard let (entry, log) = try allEntries().first(where: { $0.entry.name == name }) else {
            throw AgentError(.refused, "\(machine.name) has no quarantine entry \"\(name.reported)\"; see: \(Remedy.show(.quarantine))")
        }
        if let owner {
            for path in [FileSystem.parent(of: entry.path), entry.path, entry.path + "/member"] {
                try machine.makeParentTraversable(of: path)
            }
            for path in [entry.path + "/member", log].compactMap(\.self) {
                _ = try machine.perform { try machine.disk.setOwnerRecursively(path, user: owner.user, group: owner.group) }
            }
        }
        return (entry.path, log)
    }
}
