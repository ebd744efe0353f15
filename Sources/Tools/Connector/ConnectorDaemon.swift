// `covey connect --serve`: an application's local endpoint. It asks the members who they are and whether they serve, and the agents for new
// certificates. The loop's thread owns it.

import AgentProtocol
import CLI
import Crypto
import IO
import Inventory
import Linux
import Operations
import Protobuf
import Proxies
import Rules
import Systemd
import Transport

final class ConnectorDaemon: ProxyRouting {
    // In nanoseconds.
    private static let probeInterval: UInt64 = 1_000_000_000
    private static let fetchInterval: UInt64 = 10_000_000_000
    private static let connectTimeout: UInt64 = 2_000_000_000
    /// No bulletin can make it contact more hosts than an inventory may have.
    private static let hostsMax = 64

    private let loop: EventLoop
    private let directory: ConnectorDirectory
    private let notifier = SystemdNotifier()
    private var state: AgentPB.ConnectorState
    private var selection: MemberSelection
    private lazy var proxy = TCPProxy(loop, self, connectTimeout: Self.connectTimeout)
    /// By member.
    private var channels: [String: GRPCChannel] = [:]
    private var lastListed: [String: Duration] = [:]
    private var probing: Set<String> = []
    /// Those that have been reported as another cluster's.
    private var foreign: Set<String> = []
    /// What the agents say that the cluster's ID is.
    private var hintedIDs: Set<UInt64> = []
    /// Connections wait in its backlog until a member has been identified.
    private var pausedListener: Listener?
    private var lastProbeError = ""
    private var lastFetchError: String?
    private var lastFileError: String?
    private var lastStatus = ""
    private var now: Duration { .nanoseconds(loop.now) }

    static func run(_ directory: ConnectorDirectory) throws {
        FileDescriptorLimit.raise()
        let loop = try EventLoop()
        // This must come before any thread is created, because threads inherit the blocked signals.
        let signals = try SignalHandler(loop, reload: {}, stop: { _ in loop.stop() })
        guard let state = try directory.load() else { throw OperationError(text: "\(directory.path) has no connector") }
        let daemon = ConnectorDaemon(loop, directory, state)
        guard let address = SocketAddress.literal(host: "127.0.0.1", port: String(state.port)) else {
            throw OperationError(text: "\(state.port) is no port")
        }
        let listener = try Listener(address, loop: loop, paused: true, report: { daemon.dropped($0) }) { daemon.proxy.accepted($0) }
        daemon.pausedListener = listener
        daemon.save()
        daemon.tick()
        daemon.fetch()
        try daemon.notifier.ready()
        loop.run()
        listener.stop()
        withExtendedLifetime(signals) {}
    }

    private init(_ loop: EventLoop, _ directory: ConnectorDirectory, _ state: AgentPB.ConnectorState) {
        self.loop = loop
        self.directory = directory
        self.state = state
        selection = MemberSelection(members: state.members)
    }

    // MARK: Routing

    func next(without tried: Set<String>) -> String? { selection.next(without: tried) }
    func connected(to member: String) {}
    func failed(_ member: String, _ error: String) { selection.failed(member) }
    func dropped(_ error: String) { log("a connection was dropped: \(error)") }

    private func tick() {
        let wanted = state.certificate.isEmpty ? [] : selection.toProbe
        for member in wanted where probing.insert(member).inserted { probe(member) }
        channels = channels.filter { wanted.contains($0.key) }
        for member in selection.members { lastListed[member] = now }
        for member in proxy.connectedMembers where selection.shouldLeave(member, lastListed: lastListed[member] ?? .zero, at: now) {
            log("closing the connections to \(member), which does not serve")
            proxy.disconnect(from: member)
        }
        lastListed = lastListed.filter { selection.members.contains($0.key) || proxy.connectedMembers.contains($0.key) }
        report()
        // A lost heartbeat is followed by another.
        try? notifier.watchdog()
        loop.schedule(after: Self.probeInterval) { [self] in tick() }
    }

    /// One call shows that the member has a quorum, has caught up and is no learner, and lists the others.
    private func probe(_ member: String) {
        guard let (host, text) = HostPort.split(member), let port = Int(text) else { return }
        // The application verifies this name, which the original certificate of an adopted member may lack.
        let channel =
            channels[member]
            ?? GRPCChannel(
                address: host, port: port, serverName: "127.0.0.1", isProbe: true, credentials: directory.credentials, login: state.login)
        channels[member] = channel
        let mailbox = loop.mailbox
        let bound = EventLoopBound(self)
        let known = hintedIDs.union([state.clusterId])
        let isUnconfirmed = selection.unconfirmed.contains(member)
        Task { [uid = state.uid, ca = directory.files.ca] in
            let result = await ConnectorDaemon.members(of: channel)
            // Clusters may share a CA, and an address may pass from one to another.
            let isOwn: Bool? =
                switch result {
                case .success(let response) where known.contains(response.header?.clusterId ?? 0): true
                case .success: await ConnectorDaemon.certifiedUID(host, port, trusting: ca) == uid
                case .failure(.status) where isUnconfirmed: await ConnectorDaemon.certifiedUID(host, port, trusting: ca) == uid
                case .failure(.status), .failure(.timeout): nil
                // Whichever server starts there next must be identified first.
                case .failure: false
                }
            mailbox.post { bound.value.probed(member, result, isOwn: isOwn) }
        }
    }

    private static func members(of channel: GRPCChannel) async -> Result<MemberListResponse, GRPCChannel.Failure> {
        do {
            let request = MemberListRequest(linearizable: true)
            return .success(try await channel.call(RPC.Cluster.memberList, request, until: .after(.seconds(2)), requireLeader: true))
        } catch { return .failure(error) }
    }

    /// The cluster that a server's certificate names. The original certificate of an adopted member names none.
    private static func certifiedUID(_ host: String, _ port: Int, trusting ca: String) async -> String? {
        await runBlocking {
            let probe = HandshakeProbe(trustedCA: ca, certificate: "", key: "", usesHTTP2: true)
            // After a failure the server counts as another cluster's, until the next probe.
            return (try? probe.handshake(host, port, name: "127.0.0.1", confirmed: false))?.clusterUID
        }
    }

    /// An adopted member may also advertise its loopback address.
    private static func address(among urls: [String]) -> String? {
        let all = urls.filter { $0.hasPrefix("https://") }.map { String($0.dropFirst("https://".count)) }
        return all.first { HostPort.split($0).map { !AddressText.isLoopback($0.host) } == true } ?? all.first
    }

    /// `isOwn` is nil if the probe has not shown whose server it is.
    private func probed(_ member: String, _ result: Result<MemberListResponse, GRPCChannel.Failure>, isOwn: Bool?) {
        probing.remove(member)
        let old = state
        if let isOwn { selection.identified(member, isOwn: isOwn) }
        if isOwn == true { exchange(&pausedListener, with: nil)?.resume() }
        switch result {
        case .success(let response) where isOwn == true:
            let voters = response.members.filter { !$0.isLearner }.compactMap { Self.address(among: $0.clientURLs) }
            selection.succeeded(member, voters: Array(voters.prefix(Self.hostsMax)), at: now)
            state.clusterId = response.header?.clusterId ?? 0
        case .success:
            selection.failed(member)
            proxy.disconnect(from: member)
            lastProbeError = "\(member) has an unknown cluster ID, and no valid certificate of this cluster. It may belong to another one"
            if foreign.insert(member).inserted { log(lastProbeError) }
        // The probes of all of an application's connectors share a rate limit, and a refusal says nothing about the member.
        case .failure(.status(let status)) where status.message.hasPrefix("covey: too many requests"): break
        case .failure(let error):
            selection.failed(member)
            lastProbeError = "\(member): \(error)"
            // A client that has found authentication disabled does not log in again.
            if case .status(let status) = error, status.code == .permissionDenied { channels[member] = nil }
        }
        state.members = selection.members
        if state.members != old.members { log("the members are now \(state.members.joined(separator: ", "))") }
        if state != old { save() }
    }

    // MARK: Credentials

    private func fetch() {
        BackgroundThread.detach(name: "bulletins") { [mailbox = loop.mailbox, bound = EventLoopBound(self), state] in
            let results = state.agents.mapOnThreads { try AgentPB.ConnectorBulletin.fetch(from: $0, connector: state.id) }
            mailbox.post { bound.value.fetched(results) }
        }
    }

    private func fetched(_ results: [Result<AgentPB.ConnectorBulletin, any Error>]) {
        var bulletins: [AgentPB.ConnectorBulletin] = []
        var failure = "they belong to another cluster"
        for result in results {
            do {
                guard case let bulletin = try result.get(), bulletin.uid == state.uid else { continue }
                let old = state
                try state.update(from: bulletin, isAccepted: lastProbeError.isEmpty || !selection.healthy.isEmpty)
                if old.bundle != state.bundle { log("the cluster's CAs have changed") }
                if old.certificate != state.certificate { log("there is a new certificate") }
                bulletins.append(bulletin)
            } catch { failure = "\(error)" }
        }
        lastFetchError = bulletins.isEmpty ? "no agent can be asked for new certificates (\(failure))" : nil
        func agreed(_ list: KeyPath<AgentPB.ConnectorBulletin, [String]>, _ current: [String]) -> [String] {
            let lists = bulletins.map { Array($0[keyPath: list].prefix(Self.hostsMax)) }.filter { !$0.isEmpty }
            return MemberSelection.mostCommon(lists, preferring: current)
        }
        state.agents = agreed(\.agents, state.agents)
        hintedIDs = Set(bulletins.map(\.clusterId))
        selection.hints = agreed(\.members, selection.hints)
        save()
        loop.schedule(after: selection.healthy.isEmpty ? Self.probeInterval : Self.fetchInterval) { [self] in fetch() }
    }

    /// A full disk must not end the endpoint. The next round tries again.
    private func save() {
        do {
            try directory.save(state)
            lastFileError = nil
        } catch { lastFileError = "its files cannot be written (\(error))" }
    }

    // MARK: Reporting

    private func report() {
        let healthy = selection.healthy.count
        var summary = "127.0.0.1:\(state.port) leads to \(healthy) of \(selection.members.count) members of \(state.cluster)"
        if healthy == 0, !lastProbeError.isEmpty { summary += " (\(lastProbeError))" }
        if state.certificate.isEmpty { summary = "waiting until an operator has applied its entry in the inventory of \(state.cluster)" }
        let status = ([summary] + [lastFetchError, lastFileError].compactMap(\.self)).joined(separator: "; ").reported
        guard status != lastStatus else { return }
        // The member that has failed last differs from second to second.
        if status.prefix(while: { $0 != "(" }) != lastStatus.prefix(while: { $0 != "(" }) { log(status) }
        lastStatus = status
        // The journal has the same text.
        try? notifier.status(status)
    }

    private func log(_ text: String) { TerminalOutput.error(text.reported + "\n") }
}
