// `covey up`: runs a cluster on this machine, from an inventory whose supervisor is `processes`. The first time it creates the
// cluster; later it starts it with its data. It runs in the foreground until Ctrl-C.

import AgentAPI
import CLI
import Certificates
import ClusterIO
import Crypto
import Glibc
import Inventory
import JSON
import Linux
import Operations
import Planner
import Primitives
import TLS

extension Subcommand {
    static let up = Subcommand.local(
        Command(
            "up", CommonOptions.inventory, "run a cluster on this machine until Ctrl-C",
            description: """
                The first run creates the cluster and its CAs. Later runs start it with its existing data.
                Members that crash are restarted.
                """,
            options: [
                CommonOptions.localFile, CommonOptions.localState,
                Option("timeout", .duration, default: "1m0s", "How long all members may take to become healthy."),
                Option(
                    "status-page", .text,
                    "ADDRESS:PORT to serve the status page on. Default: 127.0.0.1:\(StatusPageFeed.defaultPort), or a free port; "
                        + "or off."),
            ])
    ) { file, values in
        do throws(OperationError) {
            let timeout = UInt64(clamping: values.duration("timeout"))
            return try UpCommand(file, stateDirectory: values.text("state-dir"), readyLimit: timeout, page: values.text("status-page"))
                .run()
        } catch {
            TerminalOutput.problem(error.text, of: "up")
            return error.code
        }
    }
}

struct UpCommand {
    let file: InventoryFile
    let directory: StateDirectory
    let readyLimit: UInt64
    /// The address of the status page; empty for the usual one, `off` for none.
    let page: String
    /// How `covey status` finds this cluster.
    private let observer: ClusterObserver
    /// The status command as a user would type it.
    private let statusCommand: String

    private var inventory: Inventory { file.inventory }

    init(_ file: InventoryFile, stateDirectory: String, readyLimit: UInt64, page: String = "") throws(OperationError) {
        self.file = file
        self.readyLimit = readyLimit
        self.page = page
        directory = try StateDirectory(stateDirectory, of: file.inventory)
        observer = ClusterObserver(file, directory)
        let other = stateDirectory == CommonOptions.stateDirectory ? "" : " --state-dir \(stateDirectory)"
        statusCommand = "\(CommandLine.arguments.first ?? "covey") status \(file.path)\(other)"
    }

    func run() throws(OperationError) -> Int32 {
        guard inventory.supervisor == .processes else {
            throw OperationError(
                code: 3,
                text:
                    "\(file.path) is for hosts with systemd; a cluster on this machine needs spec.supervisor: processes"
            )
        }
        guard !inventory.enablesAuthentication else {
            throw OperationError(
                code: 3, text: "spec.auth.enabled requires agents; remove it from \(file.path), and run: etcdctl auth enable")
        }
        try directory.checkOwner(file)
        try system { () throws(PKIError) in try directory.create() }
        let lock = try lock()
        var ledger = try readLedger()
        let members = try Self.localState(inventory, directory)
        let plan: LocalClusterPlan
        do throws(LocalClusterPlan.Refusal) {
            plan = try LocalClusterPlan.decide(inventory, ledger, members)
        } catch {
            throw OperationError(code: 3, text: "\(error.what).\nnothing was changed; \(error.next)")
        }
        try checkEngine(plan)
        try checkPorts(plan)
        let events = ProgressLog(nameWidth: inventory.voters.map(\.name.count).max() ?? 0)
        if inventory.artifact.file != nil {
            events.log("ignoring spec.server.artifact, which requires agents: members run this covey binary")
        }
        try begin(plan, &ledger, events)
        guard var ledger else { unreachable("there is a ledger from here on") }
        try certificates(events)
        let code = try serve(plan, &ledger, events)
        _ = consume lock
        return code
    }

    // MARK: Before anything is touched

    private func lock() throws(OperationError) -> StateDirectoryLock {
        do throws(StateDirectoryLock.Failure) { return try StateDirectoryLock(directory.lock) } catch {
            switch error {
            case .held(let by):
                throw OperationError(
                    code: 5, text: "cluster \(inventory.name) is already up (pid \(by)); see: \(statusCommand)"
                )
            case .system(let error): throw OperationError(code: 1, text: "\(error)")
            }
        }
    }

    private func readLedger() throws(OperationError) -> Ledger? {
        guard FileSystem.mayExist(directory.ledger) else { return nil }
        guard let ledger = try Ledger.load(directory.ledger) else {
            throw OperationError(code: 3, text: "\(directory.ledger) is not a valid membership ledger; restore it from a copy")
        }
        return ledger
    }

    static func localState(_ inventory: Inventory, _ directory: StateDirectory) throws(OperationError) -> [String: LocalClusterPlan
        .MemberData]
    {
        var found: [String: LocalClusterPlan.MemberData] = [:]
        for host in inventory.hosts {
            do throws(SystemError) {
                found[host.name] = LocalClusterPlan.MemberData(
                    hasData: directory.hasData(host.name), token: try MemberIdentityFile.token(directory.identity(host.name)))
            } catch { throw OperationError(code: 1, text: "\(error)") }
        }
        return found
    }

    /// If a port were taken, its member would keep crashing. The members of a supervisor that was just killed may still be
    /// stopping, so they get two seconds.
    private func checkPorts(_ plan: LocalClusterPlan) throws(OperationError) {
        let timeout = Clock.monotonic() + 2_000_000_000
        for host in inventory.voters where plan.members.contains(host.name) {
            let listen = inventory.listenAddress ?? host.address
            for (kind, address, port) in [
                ("client", listen, host.clientPort), ("peer", listen, host.peerPort),
                ("metrics", "127.0.0.1", host.metricsPort),
            ] {
                do throws(SystemError) {
                    guard let place = try SocketAddress.resolve(host: address, port: String(port), passive: true).first
                    else { continue }
                    close(try UpCommand.listenWithRetry(until: timeout, place))
                } catch {
                    throw OperationError(
                        code: 3,
                        text: "\(host.name) cannot listen on \(kind) port \(port) of \(address): \(error.reason); choose another "
                            + "port in \(file.path):\(host.place.line)")
                }
            }
        }
    }

    private static func listenWithRetry(until deadline: UInt64, _ place: SocketAddress) throws(SystemError) -> Int32 {
        while true {
            do throws(SystemError) { return try Socket.listen(place) } catch {
                guard error.code == EADDRINUSE, Clock.monotonic() < deadline else { throw error }
                usleep(20_000)
            }
        }
    }

    // MARK: What is on disk

    private func checkEngine(_ plan: LocalClusterPlan) throws(OperationError) {
        for name in plan.members {
            let made: String
            do throws(SystemError) { made = try DataDirectoryFormat.engine(directory.data(name)) } catch {
                throw OperationError(code: 1, text: "\(error)")
            }
            guard !made.isEmpty, made != inventory.engine.name else { continue }
            throw OperationError(
                code: 3,
                text: "the data of \(name) was written by engine \(made), but \(file.path) specifies \(inventory.engine.name): "
                    + "covey up cannot change a cluster's engine")
        }
    }

    private func begin(_ plan: LocalClusterPlan, _ ledger: inout Ledger?, _ events: ProgressLog) throws(OperationError) {
        switch plan.kind {
        case .start:
            events.log("cluster \(inventory.name): starting \(plan.members.joined(separator: ", ")) with their data")
        case .resume: events.log("cluster \(inventory.name): continuing an interrupted bootstrap")
        case .bootstrap:
            events.log("cluster \(inventory.name): creating it with \(plan.members.joined(separator: ", "))")
            ledger = Ledger.pending(inventory, token: newToken())
        case .restart(let names):
            events.log("cluster \(inventory.name): an interrupted bootstrap lost data; starting over")
            let stamp = String(Clock.wall() / 1_000_000_000)
            for name in names {
                let place = try system { () throws(PKIError) in try directory.quarantine(name, stamp: stamp) }
                events.log(name, "data quarantined: \(place)")
            }
            ledger = Ledger.pending(inventory, token: newToken())
        }
        for left in plan.leftOut { events.log(left.name, "skipped: \(left.reason)") }
        guard var record = ledger else { unreachable("only a bootstrap begins without a ledger") }
        try system { () throws(PKIError) in
            if record.state == .pending {
                // The ledger is written first, because data without a known owner is worse than a ledger without data.
                for index in record.members.indices { record.members[index].wasStarted = true }
                try record.save(directory.ledger)
                for name in plan.members {
                    try PKIFileSystem.makeDirectories(directory.member(name))
                    try MemberIdentityFile.write(directory.identity(name), inventory.name, name, token: record.token)
                }
            }
        }
        ledger = record
    }

    private func newToken() -> String { "\(inventory.name)-\(Hexadecimal.encode(SecureRandom.bytes(8)))" }

    private func certificates(_ events: ProgressLog) throws(OperationError) {
        var certificates = LocalCertificates(directory, inventory, now: Int64(Clock.wall() / 1_000_000_000))
        try system { () throws(PKIError) in
            try certificates.ensure()
            let text = ClientEnvironment(inventory, directory).file
            try PKIFileSystem.write(Array(text.utf8), to: directory.environment, mode: 0o600)
        }
        for event in certificates.events { events.log(event) }
    }

    // MARK: Serving

    private func serve(_ plan: LocalClusterPlan, _ ledger: inout Ledger, _ events: ProgressLog) throws(OperationError) -> Int32 {
        let credentials = TLSCredentials(toMembersOf: inventory, in: directory.client)
        let loop: EventLoop
        let memberHTTP: MemberHTTPClient
        do {
            loop = try EventLoop()
            memberHTTP = try MemberHTTPClient(loop, credentials)
        } catch { throw OperationError(code: 1, text: "\(error)") }
        let binary = try ownBinaryPath()
        let feed = try statusPage(loop, memberHTTP)
        let isNew = ledger.state == .pending
        var identity = MemberIdentity(
            state: isNew ? .new : .existing, token: ledger.token, members: ledger.members.map { ($0.name, $0.peerURL) },
            clusterID: ledger.clusterID)
        let hosts = inventory.voters.filter { plan.members.contains($0.name) }
        let members = hosts.map { host in
            let directories = MemberPaths(
                data: directory.data(host.name), tls: directory.tls(host.name), ackWatermark: directory.member(host.name) + "/promises",
                accessLog: directory.accessLog(host.name))
            identity.memberID = ledger.members.first { $0.name == host.name }?.id ?? ""
            let flags = ServerSettings(inventory, host, identity, directories).commandLine
            return LocalMember(
                host, words: MemberProcess.commandLine(flags, binary: inventory.engine.binary), log: directory.log(host.name))
        }
        let verifier = BootstrapVerifier(credentials: credentials, hosts: hosts, ledger: ledger)
        var record = ledger
        let cluster = LocalCluster(
            loop: loop, credentials: credentials, binary: binary, members: members, events: events, isNew: isNew,
            quorum: inventory.quorum,
            readyLimit: readyLimit,
            verify: { () async -> Result<BootstrapVerifier.VerifiedCluster, BootstrapVerifier.Failure> in
                do throws(BootstrapVerifier.Failure) { return .success(try await verifier.run(withCanary: isNew)) } catch {
                    return .failure(error)
                }
            },
            onVerified: { facts in
                record.activate(facts, at: Int64(Clock.wall() / 1_000_000_000))
                record.adopt(inventory)
                do throws(PKIError) { try record.save(directory.ledger) } catch {
                    events.log("\(error)")
                    return false
                }
                return true
            },
            ready: { _ in
                feed?.begin()
                let environment = ClientEnvironment(inventory, directory)
                if TerminalOutput.isJSONMode.isSet {
                    TerminalOutput.json([
                        "cluster": .string(inventory.name), "page": feed.map { .string($0.address) } ?? .null,
                        "variables": environment.json,
                    ])
                }
                TerminalOutput.data(environment.instructions(statusCommand, page: feed?.address))
            })
        renewLater(loop, events)
        let code = cluster.run()
        ledger = record
        return code
    }

    /// Nil when the status page is switched off.
    private func statusPage(_ loop: EventLoop, _ memberHTTP: MemberHTTPClient) throws(OperationError) -> StatusPageFeed? {
        if page == "off" { return nil }
        let feed = StatusPageFeed(loop, memberHTTP, observer, source: "covey up")
        do throws(StatusPageFeed.Refusal) { try feed.listen(page, .thisMachine) } catch {
            throw OperationError(code: 3, text: "--status-page \(page): \(error.text)")
        }
        return feed
    }

    /// Members read new certificates at the next handshake, so nothing has to be restarted.
    private func renewLater(_ loop: EventLoop, _ events: ProgressLog) {
        loop.schedule(after: 3_600_000_000_000) { [self] in
            do throws(OperationError) { try certificates(events) } catch { events.log("certificates: \(error.text)") }
            renewLater(loop, events)
        }
    }

    private func ownBinaryPath() throws(OperationError) -> String {
        guard let path = MemberProcess.ownBinary() else {
            throw OperationError(code: 1, text: "cannot find the covey binary through /proc/self/exe")
        }
        return path
    }

    private func system<Value>(_ body: () throws(PKIError) -> Value) throws(OperationError) -> Value {
        do throws(PKIError) { return try body() } catch { throw OperationError(code: 1, text: "\(error)") }
    }
}
