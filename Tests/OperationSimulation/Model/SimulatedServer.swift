// A member's server and its unit. The server starts from the files that the agent has written, and fails on them as the real one would.

import AgentProtocol
import Formats
import IO
import Linux
import Primitives
import Rules

/// A binary, whose file has what it prints for `--version`.
struct Program {
    let engine: String
    let isBroken: Bool

    static func covey(_ version: String, isBroken: Bool = false) -> [UInt8] { Array("covey \(version)\n\(isBroken ? "crash" : "")".utf8) }
    static let etcd = Array("etcd Version: 3.5.30\n".utf8)

    static func firstLine(of path: String, in storage: Storage) -> String? {
        guard let inode = storage.inode(path), inode.mode & 0o100 != 0 else { return nil }
        return String(decoding: inode.bytes.prefix { $0 != 0x0a }, as: UTF8.self)
    }

    init?(_ path: String, in storage: Storage) {
        guard let line = Self.firstLine(of: path, in: storage), let found = ArtifactManifest.engine(fromVersionLine: line[...]) else {
            return nil
        }
        (engine, isBroken) = (found.engine, storage.inode(path)?.bytes.last != 0x0a)
    }
}

struct StartFailure: Error {
    var reason: String
    /// With this exit status, systemd does not restart the server.
    var isFinal = false
}

final class SimulatedServer {
    static let account: (user: UInt32, group: UInt32) = (999, 999)

    private unowned let host: SimulatedHost
    let engine: String
    let process: Int32
    let address: String
    let data: MemberDisk
    let readyAt: UInt64
    private let settings: [String: String]
    private var identities: [CARole: TLSIdentity] = [:]
    private var loadedVersion = -1

    /// `settings` has the lines of a configuration file, with nested names as `section.name`.
    init(on host: SimulatedHost, binary: String, _ settings: [String: String]) throws(StartFailure) {
        let world = host.world
        guard let program = Program(binary, in: host.storage) else { throw StartFailure(reason: "\(binary) cannot be executed") }
        if program.isBroken { throw StartFailure(reason: "illegal instruction") }
        guard settings["listen-peer-urls"]?.hasSuffix("//\(host.address):2380") == true else {
            throw StartFailure(reason: "cannot assign requested address")
        }
        for role in CARole.allCases where settings["\(role.rawValue)-transport-security.cert-file"] != nil {
            identities[role] = Self.identity(role, on: host)
            if identities[role] == nil { throw StartFailure(reason: "cannot load the \(role.rawValue) certificate") }
        }
        do { data = try Self.openData(on: host, engine: program.engine, settings) } catch {
            throw error as? StartFailure ?? StartFailure(reason: "\(error)")
        }
        (self.host, self.settings, engine, address) = (host, settings, program.engine, host.address)
        (process, readyAt) = (Int32(world.nextStamp() % (1 << 30) + 1), world.scheduler.now + 150_000_000)
    }

    static func settings(_ text: String) -> [String: String] {
        var (found, section): ([String: String], String) = ([:], "")
        for line in text.split(separator: "\n") where !line.hasPrefix("#") {
            guard let colon = line.firstIndex(of: ":") else { continue }
            let name = line[..<colon].filter { $0 != " " }
            if line.first != " " { section = name }
            found[line.first == " " ? "\(section).\(name)" : name] = line[colon...].dropFirst().filter { $0 != " " && $0 != "\"" }
        }
        return found
    }

    // MARK: Data

    private static func openData(on host: SimulatedHost, engine: String, _ settings: [String: String]) throws -> MemberDisk {
        let (world, storage, layout) = (host.world, host.storage, host.world.layout)
        let isNew = settings["initial-cluster-state"] == "new"
        let token = settings["initial-cluster-token"] ?? ""
        guard try storage.exists(layout.member) else {
            if try WALMemberIdentity(log: layout.log, on: storage) != nil { throw StartFailure(reason: "there is a log without data") }
            guard let data = world.createData(isNew: isNew, token: token, settings) else { throw StartFailure(reason: "cannot join") }
            try data.write(engine: engine, member: layout.member, log: layout.log, to: storage)
            return data
        }
        guard let data = storage.inode(layout.member)?.data, try WALMemberIdentity(log: layout.log, on: storage) == data.identity else {
            throw StartFailure(reason: "the log is missing, or belongs to other data")
        }
        if data.hasDamagedLog { throw StartFailure(reason: "the log is damaged") }
        if try DataDirectoryFormat.engine(layout.data, on: storage) != engine {
            world.violation("\(host.name) started \(engine) on the data of the other engine")
        }
        if let expected = settings["expected-member-id"], UInt64(expected, radix: 16) != data.member {
            throw StartFailure(reason: "the data belongs to another member", isFinal: true)
        }
        guard data.cluster.members.contains(where: { $0.id == data.member }) else {
            throw StartFailure(reason: "the member has been permanently removed", isFinal: true)
        }
        if isNew, data.cluster.token != token { world.violation("\(host.name) started a new cluster on the data of \(data.cluster.token)") }
        return data
    }

    // MARK: Connections

    private static func identity(_ role: CARole, on host: SimulatedHost) -> TLSIdentity? {
        let (directory, name) = (SimulatedHost.paths.configuration, role == .client ? "server" : "peer")
        return host.world.pemFiles.identity(
            certificate: "\(directory)/tls/\(name).crt", key: "\(directory)/tls/\(name).key", trusted: "\(directory)/tls/\(role.bundle)",
            revocations: "\(directory)/revoked-\(role.rawValue)s.crl", in: host.storage)
    }

    /// Nil without TLS. Changed files are used if they load, but etcd reads the CAs only when it starts.
    func identity(_ role: CARole) -> TLSIdentity? {
        if loadedVersion != host.storage.version {
            loadedVersion = host.storage.version
            for (role, old) in identities {
                guard var new = Self.identity(role, on: host) else { continue }
                if engine == "etcd" { new.trusted = old.trusted }
                identities[role] = new
            }
        }
        return identities[role]
    }

    func accepts(peer other: SimulatedServer) -> Bool {
        guard let own = identity(.peer), let theirs = other.identity(.peer) else { return true }
        return own.objection(toConnectingWith: theirs) == nil
    }

    /// etcd has no way to keep clients out.
    var admitsClients: Bool { settings["client-admission-file"].flatMap(host.storage.inode) == nil }
}

/// A service of systemd, with `Restart=always`.
final class SimulatedUnit {
    private unowned let host: SimulatedHost
    private let launch: () throws(StartFailure) -> SimulatedServer
    private(set) var server: SimulatedServer?
    private var attempt = 0
    var state = AgentPB.UnitState(active: "inactive")
    var lastError = ""

    init(_ host: SimulatedHost, launch: @escaping () throws(StartFailure) -> SimulatedServer) { (self.host, self.launch) = (host, launch) }

    func start() {
        guard server == nil else { return }
        state.restarts = 0
        attemptStart()
    }

    private func attemptStart() {
        attempt += 1
        host.world.version += 1
        do throws(StartFailure) {
            if host.server != nil { throw StartFailure(reason: "address already in use") }
            let server = try launch()
            (self.server, state.active, state.mainProcess) = (server, "active", server.process)
        } catch {
            host.world.trace("\(host.name): the server fails: \(error.reason)")
            (lastError, state.exitStatus, state.active) = (error.reason, 1, error.isFinal ? "failed" : "activating")
            if error.isFinal { return }
            host.world.scheduler.after(.seconds(5)) { [self, attempt] in
                guard self.attempt == attempt else { return }
                state.restarts += 1
                attemptStart()
            }
        }
    }

    func stop() {
        attempt += 1
        (server, state.active, state.mainProcess) = (nil, "inactive", 0)
    }
}

extension MemberDisk {
    var identity: WALMemberIdentity { WALMemberIdentity(member: MemberID(member), cluster: ClusterID(cluster.id)) }

    /// Creates the files by which an agent recognizes the data.
    func write(engine: String, member directory: String, log: String, to storage: Storage) throws(SystemError) {
        var (encoder, head) = (WALEncoder(), [UInt8]())
        WALEncoder.appendChecksum(0, to: &head)
        encoder.append(identity, to: &head)
        try storage.put(head + [UInt8](repeating: 0, count: 64), at: "\(log)/\(WALSegmentName(sequence: 0, firstIndex: 0))", mode: 0o600)
        try Self.mark(directory, asDataOf: engine, in: storage)
        _ = try storage.setOwnerRecursively(log, user: SimulatedServer.account.user, group: SimulatedServer.account.group)
        storage.inode(directory)?.data = self
    }

    static func mark(_ directory: String, asDataOf engine: String, in storage: Storage) throws(SystemError) {
        try storage.remove(directory + "/covey.json")
        try storage.put("{\"format\": 3}".utf8, at: directory + (engine == "covey" ? "/covey.json" : "/snap/db"), mode: 0o600)
        _ = try storage.setOwnerRecursively(directory, user: SimulatedServer.account.user, group: SimulatedServer.account.group)
    }
}
