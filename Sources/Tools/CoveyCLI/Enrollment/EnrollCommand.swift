// `covey host enroll HOST`: gives the agent on a host its identity. ssh, or the command given with `--remote-shell`, authenticates the host
// and the operator.
//
// It runs `covey agent join` there twice: the first call generates a key and returns a signing request, and the second installs the
// certificate. Names and addresses in the certificate come from the inventory.

import Advice
import AgentProtocol
import CLI
import Crypto
import Glibc
import IO
import Inventory
import JSON
import Linux
import Operations
import Primitives
import Protobuf
import Rules

extension Subcommand {
    static let enroll = Subcommand.onInventory(
        Command(
            "enroll", "[HOST...]",
            "install Covey on hosts and start their agents, over SSH or with a token. Default: all hosts",
            description: """
                `covey apply` does this for new hosts. Use this command for a host that was reinstalled or has a new address, or to
                replace the agents' binary (--binary). It also restores deleted unit files and the user covey, and unmasks the agent.
                With --token or --remote-shell, Covey must already be installed.
                The first enrollment creates the cluster's CAs, and writes a UID into an inventory that has none.
                With --token, no connection is made to the hosts. Instead, a command is printed to run on each of them. It contains a
                short-lived, single-use token for that host, and the fingerprint of the agent CA. Covey then waits until all hosts
                have joined.
                With --reclaim, root on a majority of the voters' hosts takes over a cluster whose CAs were lost. The members keep
                running. Repeat it for hosts that were unreachable. If you have a recovery kit, use `covey kit import` instead.
                It also gives this machine's agent CA to hosts that were rolled back to before its rotation.
                """,
            options: CommonOptions.standard + [
                Option("token", .bool, "Print a command to run on each host, then wait for the hosts to join."),
                Option("listen", .text, default: "0.0.0.0:2376", "ADDRESS:PORT to listen on for hosts that join with a token."),
                Option("advertise", .text, "ADDRESS:PORT that hosts should connect to, if it differs from --listen."),
                Option("ttl", .duration, default: "15m0s", "How long tokens are valid, at most one day."),
                Option(
                    "remote-shell", .text, "Command to use instead of ssh to reach a host. HOST in it is replaced by the host's name."
                ),
                Option(
                    "release", .text, "For a host enrolled with another CA: the token that `covey agent release` printed there."),
                Option("reclaim", .bool, "Take over a running cluster whose CAs were lost, with a new agent CA."),
                CommonOptions.yes,
                HostInstaller.option,
            ]),
        unusedOptions: [
            .requires("token", "listen", "advertise", "ttl"), .conflicts("token", "remote-shell", "binary"),
            .conflicts("remote-shell", "binary"),
            .conflicts("reclaim", "token", "release", "binary"), .requires("reclaim", "yes"),
        ]
    ) { command in
        command.reportingFailureSync { () throws(OperationError) in
            do { return try command.values.bool("reclaim") ? ClusterReclaim.run(command) : EnrollCommand.runAndList(command) } catch {
                throw OperationError(error)
            }
        }
    }
}

extension ClusterCommand {
    /// The value of a text option that only some commands have.
    func text(_ name: String) -> String { values.option(name) == nil ? "" : values.text(name) }

    /// `hosts` is empty for all hosts of the inventory.
    @discardableResult
    func enroll(_ hosts: [String]) throws -> Int32 {
        // The planner checks the changes of an existing cluster.
        if case let problems = inventory.sandboxProblems(), !problems.isEmpty, try directory.knownRecord() == nil {
            throw OperationError(.refused, text: problems.map { $0.line(file: file.path) + "\n" }.joined() + "No host was changed.")
        }
        // A new UID is written only after the hosts have accepted it, so that a refusal leaves the file unchanged.
        let uid = try inventory.uid == nil && directory.uid == nil ? Self.newUID() : self.uid
        let proposed = InventoryFile(path: file.path, document: try file.document.withUID(uid))
        var enrollment = EnrollCommand(
            file: proposed, directory: try StateDirectory(values.text("state-dir"), cluster: inventory.name, uid: uid), hosts: hosts,
            remoteShell: text("remote-shell"), release: text("release"))
        enrollment.binaries = values.option("binary") == nil ? [] : values.list("binary")
        if flag("token") {
            let seconds = values.duration("ttl") / GoDuration.second
            guard (1...86_400).contains(seconds) else {
                throw OperationError(.usage, text: "--ttl must be at least a second and at most a day")
            }
            enrollment.token = .init(listen: values.text("listen"), advertise: values.text("advertise"), seconds: Int64(seconds))
        }
        return try enrollment.run { _ = try withUID(uid) }
    }
}

struct EnrollCommand: Sendable {
    /// It must have a UID.
    let file: InventoryFile
    let directory: StateDirectory
    /// Empty for all hosts of the inventory.
    let hosts: [String]
    /// The command that runs `covey agent join` on the host; empty for ssh.
    let remoteShell: String
    /// The release token of a host that is enrolled with another CA; otherwise empty.
    let release: String
    /// How to serve hosts that join with a token; nil if they are enrolled over ssh.
    var token: Token?
    /// Hosts of the same cluster replace their agent CA without a release token.
    var isReclaiming = false
    /// Hosts that a restore leaves out, so their agents do not matter.
    var excluded: [String] = []

    /// The binaries to install in place of this one.
    var binaries: [String] = []

    private var ssh: SSHTransport { SSHTransport(file, directory, remoteShell: remoteShell) }

    struct Token {
        var listen: String
        var advertise: String
        var seconds: Int64
    }

    /// The other agents refuse a new certificate until the record lists it, so that is done even if only some hosts were enrolled.
    fileprivate static func runAndList(_ command: ClusterCommand) throws -> Int32 {
        guard try command.directory.knownRecord() != nil || command.directory.isInherited() else {
            return try command.enroll(command.words)
        }
        try checkIsNoCopy(command)
        let index = IssuedCertificateIndex(command.directory.pki + "/issued")
        let before = Set(try index.all(now: 0).map(\.serial))
        let result = Result { try command.enroll(command.words) }

        let certificates = try index.all(now: 0).filter { $0.isOfAgent && !before.contains($0.serial) }
        guard !certificates.isEmpty else { return try result.get() }
        let code = try command.reloaded().run { command, session in
            do throws(OperationError) { try await session.coordinator.listEnrolledAgents(certificates) } catch {
                let apply = Remedy.apply.command(file: command.file.path)
                session.console.log("! the other agents refuse these hosts until the next operation, such as: \(apply)\n\(error.text)")
            }
            return 0
        }
        return max(code, try result.get())
    }

    /// The hosts of a copied file would get the identity of a cluster that runs without them.
    private static func checkIsNoCopy(_ command: ClusterCommand) throws {
        guard let voters = try command.directory.knownRecord()?.activeMembership?.voters.map(\.name),
            !command.inventory.hosts.contains(where: { voters.contains($0.name) }),
            let reader = try ClusterObserver(command.file, command.directory).reader()
        else { return }
        let view = blockOn { await reader.observe(.hosts, policy: .probe) }
        do throws(Refusal) { try view.checkIsDescribed(by: command.inventory) } catch {
            throw OperationError(error, file: command.file.path)
        }
    }

    /// `willCreate` is called when the checks have passed, before anything is written on this machine.
    func run(willCreate: () throws -> Void = {}) throws(OperationError) -> Int32 {
        let events = ProgressLog(file.inventory)
        do {
            let wanted = try selectedHosts()
            guard release.isEmpty || wanted.count == 1 else {
                throw OperationError(.usage, text: "--release applies to exactly one host; specify it")
            }
            file.addRoutes(directory)
            SSHRouter.shared.prepare()
            try checkNotEnrolledElsewhere(wanted)
            try checkCAIsCurrent()
            // The hosts are contacted first, so that no CA is created for a cluster that already has one.
            if token == nil {
                try HostInstaller(ssh: ssh, binaries: binaries, events: events, inventory: file.inventory).install(on: wanted)
            }
            SSHRouter.shared.retry()
            let responses = token == nil ? try wanted.mapOnThreads(request).values() : []
            try checkNoExistingCA()
            try willCreate()
            let caSet = try ClusterCAs.creatingIfMissing(directory, file.inventory)
            for event in caSet.events { events.log(event) }
            if let token {
                return try EnrollmentServer.run(
                    caSet, wanted, trust: { try initialTrust(caSet) }, listen: token.listen, advertise: token.advertise,
                    seconds: token.seconds, events)
            }
            let trust = try initialTrust(caSet)
            _ = try Array(zip(wanted, responses)).mapOnThreads { host, response in
                if let certificate = try install(host, response, caSet, trust) { try waitForAgent(on: host, presenting: certificate) }
            }.values()
            SSHRouter.shared.prepare()
            return 0
        } catch { throw OperationError(error) }
    }

    func selectedHosts() throws(OperationError) -> [Inventory.Host] {
        let wanted = file.inventory.hosts.filter { hosts.isEmpty || hosts.contains($0.name) }
        let evicted = try directory.evictedHosts()
        if let name = (hosts + wanted.map(\.name)).first(where: evicted.contains) { throw OperationError(.evicted(name), file: file.path) }
        if let unknown = hosts.first(where: { name in !wanted.contains { $0.name == name } }) {
            throw OperationError(.usage, text: "\(unknown) is not a host in \(file.path)")
        }
        return wanted
    }

    /// Enrolling a name revokes its previous agent, which must not happen to a working host because its inventory was copied.
    private func checkNotEnrolledElsewhere(_ wanted: [Inventory.Host]) throws {
        let known = try OperatorFiles(inventoryPath: file.path, directory: directory).knownRecord()?.hosts ?? []
        let own = CallerIdentity.toAgents(directory)
        let probe = HandshakeProbe(trustedCA: own.trustedCA, certificate: own.certificate, key: own.key, usesHTTP2: true)
        func serial(_ host: Inventory.Host) -> [UInt8]? {
            do throws(HandshakeProbe.Failure) {
                return try probe.handshake(host.address, host.instance.agentPort, name: host.name, confirmed: false).serial
            } catch {
                // The old address of a host that has moved does not respond either, so this cannot be a refusal.
                if error.isTimeout {
                    TerminalOutput.error("! \(host.address) does not respond; make sure that no agent of \(host.name) runs there\n")
                }
                return nil
            }
        }
        func isSameMachine(_ host: Inventory.Host) -> Bool {
            // A machine that is not enrolled refuses the request.
            guard token == nil, let response = try? join(host, "request", [.init("identify", .bool(true))]) else { return false }
            return HostRecord(response).map { $0.uid == file.inventory.uid && $0.name == host.name } == true
        }
        for host in wanted {
            guard let old = known.first(where: { $0.name == host.name && $0.address != host.address }), let running = serial(old),
                running != serial(host), !isSameMachine(host)
            else { continue }
            throw OperationError(
                .refused,
                text: """
                    \(host.name) is at \(host.address) in \(file.path), but its agent still runs at \(old.address).
                    If the file is a copy that should describe another cluster, delete its metadata.uid and change its name.
                    To replace the host, give the new one another name. If it is the same host, stop its agent first.
                    """)
        }
    }

    /// A host that is enrolled with a CA which a colleague has rotated away can reach no other.
    private func checkCAIsCurrent() throws {
        guard ClusterCAs.areOnThisMachine(directory), release.isEmpty else { return }
        let others = try directory.agentsOfOtherCAs(file.inventory).keys.filter { !excluded.contains($0) }
        guard file.inventory.voters.isMajority({ others.contains($0.name) }) else { return }
        throw OperationError(
            .refused,
            text: "the agents on \(others.sorted().joined(separator: ", ")) have another CA than this machine. After a rotation, run: "
                + "\(Remedy.pull.command(file: file.path)). Otherwise see: \(Remedy.show(.status).command(file: file.path))")
    }

    /// A running agent on any host of the inventory means that the cluster already has CAs, even if only new hosts are enrolled.
    private func checkNoExistingCA() throws {
        guard !ClusterCAs.areOnThisMachine(directory), release.isEmpty else { return }
        for host in file.inventory.hosts where !excluded.contains(host.name) {
            let probe = HandshakeProbe(trustedCA: "", certificate: "", key: "", limit: 1_000_000_000, usesHTTP2: true, verifies: false)
            // A host without a running agent is expected here. If it is enrolled, it refuses the new CA itself.
            guard let shown = try? probe.handshake(host.address, host.instance.agentPort, name: host.address, confirmed: false),
                shown.commonName.hasPrefix(AgentIdentity.commonName(""))
            else { continue }
            throw OperationError(
                .refused,
                text: """
                    cluster \(file.inventory.name) already exists: the agent on \(host.name) is enrolled with \(shown.issuer), and this \
                    machine does not have that CA (\(directory.pki)).
                    To manage the cluster from here: \(Remedy.requestGrant(name: nil)). To enroll hosts, use the machine that has the CA.
                    If that machine is lost: \(Remedy.importRecoveryKit()), or without a recovery kit: \
                    \(Remedy.enroll(host: nil, .reclaiming))
                    """)
        }
    }

    /// The record is withheld from hosts that may become a copy of the cluster, because they are recognized by not having it.
    func initialTrust(_ caSet: ClusterCAs) throws -> AgentPB.InitialTrust {
        var view = ClusterView()
        if try directory.knownRecord() != nil || directory.isInherited(), let reader = try ClusterObserver(file, directory).reader() {
            view = blockOn { await reader.observe(.hosts, policy: .probe) }
        }
        let revoked = try caSet.revoked.all(now: caSet.now) + (view.record?.revoked ?? [])
        var trust = AgentPB.InitialTrust(revoked: revoked.filter { $0.operatorName != nil && $0.ca == CAKind.agent.rawValue }.map(\.serial))
        guard let record = view.record, let voters = record.activeMembership?.voters.map(\.name) else { return trust }
        let isRunning = voters.isMajority { name in
            view.records[name] != nil
                && file.inventory.hosts.contains { $0.name == name && !record.hosts.lists(name, elsewhereThan: $0.address) }
        }
        if isRunning { trust.record = record.signed.encoded() }
        return trust
    }

    /// Has the host generate a key. The response contains the signing request.
    func request(_ host: Inventory.Host) throws -> JSONValue {
        let path = directory.pki + "/agent-ca.crt"
        let pin = try PKIFileSystem.local.exists(path) ? CAFingerprint.of(Certificate.load(path)[0]) : ""
        let response = try join(
            host, "request", (try HostRecord(host, in: file.inventory).json.members ?? []) + [.init("pin", .string(pin))])
        guard response["request"]?.string != nil else {
            throw OperationError(text: "\(host.name) did not return a certificate signing request")
        }
        return response
    }

    /// Issues and installs the certificate for a response of `request`. Returns it if the host has started its agent.
    func install(_ host: Inventory.Host, _ response: JSONValue, _ caSet: ClusterCAs, _ trust: AgentPB.InitialTrust) throws -> Certificate? {
        let leaf = try caSet.issueAgent(host, Array((response["request"]?.string ?? "").utf8))
        let result = try join(
            host, "install",
            [
                .init("certificate", .string(String(decoding: leaf.pem, as: UTF8.self))),
                .init("ca", .string(String(decoding: caSet.bundle(.agent), as: UTF8.self))),
                .init("pin", .string(Hexadecimal.encode(caSet.agents.certificate.fingerprint))),
                .init("trust", .string(Base64.encode(trust.encoded()))),
            ])
        AuditCheckpoints.markReenrolled(host.name, in: directory)
        ProgressLog(file.inventory).log(host.name, "enrolled: agent on \(host.address) port \(host.instance.agentPort)")
        return result["started"]?.string == "systemd" ? leaf : nil
    }

    func waitForAgent(on host: Inventory.Host, presenting certificate: Certificate) throws(OperationError) {
        let own = CallerIdentity.toAgents(directory)
        let probe = HandshakeProbe(trustedCA: own.trustedCA, certificate: own.certificate, key: own.key, usesHTTP2: true)
        let end = Clock.monotonic() + 30_000_000_000
        var (reason, reporter) = ("", WaitReporter(since: Clock.monotonic()))
        while Clock.monotonic() < end {
            do throws(HandshakeProbe.Failure) {
                let shown = try probe.handshake(host.address, host.instance.agentPort, name: host.name, confirmed: true)
                if shown.serial == certificate.serial { return }
                reason = "it still presents its previous certificate"
            } catch { reason = error.description }
            if let line = reporter.line("its agent is not reachable yet: \(reason)", at: Clock.monotonic()) {
                ProgressLog(file.inventory).log(host.name, line)
            }
            usleep(100_000)
        }
        throw OperationError(
            text: "\(host.name) was enrolled, but its agent is unreachable on \(host.address) port \(host.instance.agentPort): \(reason)\n"
                + "On that host, run: journalctl -u \(host.instance.unit)")
    }

    private func join(_ host: Inventory.Host, _ phase: String, _ input: [JSONValue.Member]) throws -> JSONValue {
        let authorization: [JSONValue.Member] = [.init("release", .string(release)), .init("reclaim", .bool(isReclaiming))]
        let response = try ssh.run(host, ["join", phase], .object(input + authorization))
        CommandFailure.note(.preparations)
        return response
    }
}

extension HostRecord {
    init(_ host: Inventory.Host, in inventory: Inventory) throws(OperationError) {
        guard let uid = inventory.uid else {
            throw OperationError(.refused, text: "the inventory of \(inventory.name) has no metadata.uid")
        }
        self.init(name: host.name, address: host.address, port: inventory.instance.agentPort, cluster: inventory.name, uid: uid)
        // The host keeps it only if it is behind NAT.
        listenAddress = ListenAddresses(of: host, in: inventory).behindNAT
    }
}
