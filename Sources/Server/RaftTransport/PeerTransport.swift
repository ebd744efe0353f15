// Raft messages between members, over etcd's own protocol (rafthttp), so that a cluster may mix Covey and etcd.
//
//     send(messages) -> stream the member opened with us  \
//                    -> else POST /raft (pipeline)         } the member -> its streams, POSTs -> owner.received
//     sendSnapshot   -> POST /raft/snapshot               /
//
// One loop's thread owns the transport, which must live until the loop has finished. Create it after everything that sends at the
// end of a loop iteration has registered there (`EventLoop.atEndOfIteration`), so that messages leave in the same loop iteration.
//
// Limits: at most 64 MiB wait for a member whose stream is slow, and 64 messages for a member without streams. Messages beyond that
// are dropped, and the member is reported as unreachable. A connection that makes no progress for five seconds is closed.

import Compatibility
import Formats
import Glibc
import HTTP1
import Linux
import Primitives
import Raft
import TLS
import Telemetry
import Transport

package final class PeerTransport {
    package struct Settings: Sendable {
        /// The version announced to other members, which must be the same as in /version.
        package var serverVersion = "\(CompatibilityVersion.standard.release)"
        /// This server's peer URLs, sent so that members that do not know it yet can respond.
        package var peerURLs: [String] = []
        /// The directory for received databases, on the same disk as the data directory.
        package var snapshotDirectory = ""
        /// Snapshots that can be parsed while streaming are built directly into stores at `PATH.incoming-N`. If nil, all are saved as
        /// files.
        package var storePath: String?
        /// The format of these stores, which `covey release finalize` may raise at any time.
        package var storeFormat: @Sendable () -> DataFormat = { .newest }
        /// Whether received databases are validated before they are accepted. Only transport tests, which send arbitrary bytes, disable
        /// this.
        package var checksDatabases = true
        package var electionTimeout: UInt64 = 1_000_000_000
        /// Accept other members' certificates without comparing them with the address from which they connect.
        package var skipsAddressCheck = false
        /// The source address for connections to other members; nil lets the kernel choose.
        package var ownAddress: SourceAddress?
        /// Whether large entries and snapshots are compressed, to and from members that support it.
        package var compressesEntries = true
        package var metrics: NetworkMetrics?

        package init() {}
    }

    /// The maximum number of remotes: senders that are not known as members yet, but need responses.
    static let remotesMax = 64
    /// Three heartbeats fit into the timeout after which an idle connection counts as dead.
    package static let heartbeatInterval: UInt64 = 1_666_000_000

    package let loop: EventLoop
    package let identity: WALMemberIdentity
    let settings: Settings
    /// The server on the peer port. gRPC services that should be available there too must be registered before `listen`.
    package let server: HTTPServer
    package var router: GRPCRouter { server.router }
    /// Receives the transport's log messages.
    package var report: (LogLevel, String, [(String, String)]) -> Void = { _, _, _ in }
    /// Logs a message that has an ID in the journal.
    package var journal: (LogLevel, JournalMessage, [(String, String)]) -> Void = { _, _, _ in }

    let headers: PeerHeaders
    let client: HTTP1Client
    let compressor = EntryCompressor()
    let decompressor = EntryDecompressor()
    weak var owner: (any PeerTransportDelegate)?
    private let tlsServer: TLSContext?
    private let resolver: DNSResolver
    private var listeners: [Listener] = []
    /// The other servers in this process, whose idle connections may be closed to free a file descriptor for a peer.
    package var otherServers: () -> [HTTPServer] = { [] }
    var peers: [MemberID: Peer] = [:]
    private var listed: Set<MemberID> = []
    private var heartbeats: TimerID?
    package private(set) var isStopped = false

    private var unreachables: [MemberID] = []
    private var removalReported = false
    /// When each message was last logged; see `logRateLimited`.
    private var lastLoggedAt: [String: UInt64] = [:]
    private static let logInterval: UInt64 = 30_000_000_000
    private static let loggedMessagesMax = 256

    /// The threads that read outgoing snapshots and write incoming ones, created on first use.
    lazy var scans = Worker(name: "peer-scan")
    lazy var disk = Worker(name: "peer-disk")
    package var snapshotsUnderWay: [ObjectIdentifier: SnapshotReceiver] = [:]
    var snapshotsSeen = 0
    let bodyBudget = PeerBodyBudget(bytesMax: 2 * PeerTransport.messageBytesMax)
    /// For tests: the peak number of received snapshot bytes that were queued for the disk.
    package var largestSnapshotAhead = 0

    package init(
        loop: EventLoop, identity: WALMemberIdentity, settings: Settings, tlsServer: TLSContext? = nil,
        tlsClient: TLSContext? = nil, owner: any PeerTransportDelegate
    ) {
        self.loop = loop
        self.identity = identity
        self.settings = settings
        self.tlsServer = tlsServer
        self.owner = owner
        headers = PeerHeaders(identity, version: settings.serverVersion, urls: settings.peerURLs)
        resolver = DNSResolver(loop)
        var clientLimits = HTTP1Client.Limits()
        clientLimits.connectTimeout = 1_000_000_000 + settings.electionTimeout
        clientLimits.ownAddress = settings.ownAddress
        client = HTTP1Client(loop: loop, tls: tlsClient, resolver: resolver, limits: clientLimits)
        var limits = HTTPServer.Limits()
        limits.headTimeout = 5_000_000_000
        limits.idleTimeout = 5_000_000_000
        limits.writeTimeout = 5_000_000_000
        server = HTTPServer(loop: loop, router: GRPCRouter(), limits: limits)
        server.router.httpBodies = { [unowned self] request, call, _ in serve(request, call) }
        server.observeRejection = { [weak self] address, name, reason in
            self?.report(
                .warn, "rejected connection on peer endpoint", [("remote-addr", address), ("server-name", name), ("error", reason)])
        }
        scheduleHeartbeats()
    }

    // MARK: Members

    /// Returns the addresses on which the server listens. With port zero, the system chooses one.
    @discardableResult
    package func listen(_ url: String) throws(SystemError) -> [SocketAddress] {
        loop.assertOwner()
        guard let target = ListenURL(url) else { throw SystemError("parse URL", url, code: EINVAL) }
        let tls = target.isSecure ? tlsServer : nil
        if target.isSecure && tls == nil { throw SystemError("listen without certificates", url, code: EINVAL) }
        for address in try target.addresses() {
            let listener = try Listener(
                address, loop: loop, share: .peers,
                freeDescriptor: { [weak self] newcomer in
                    self.map { HTTPServer.evictConnections(in: [$0.server] + $0.otherServers(), for: newcomer) } ?? false
                },
                report: { [weak self] in self?.report(.warn, $0, []) },
                accepted: { [weak self] in self?.accept($0, tls) })
            listeners.append(listener)
        }
        return listeners.map(\.address)
    }

    private func accept(_ descriptor: Int32, _ tls: TLSContext?) {
        let isPlain = server.router.paths.isEmpty
        guard let tls else { return server.add(descriptor, httpOnly: isPlain) }
        let session = tls.makeServerSession()
        let remote = Socket.peer(descriptor)?.host ?? ""
        server.add(
            descriptor, tls: session, httpOnly: isPlain, admission: { [weak self] _, decide in self?.admit(session, remote, decide) })
    }

    /// Checks that a peer's certificate matches the address from which it connects. DNS names in it are resolved on another thread.
    private func admit(_ session: TLSSession, _ remote: String, _ decide: @escaping (Bool) -> Void) {
        guard let peer = session.peer() else { return decide(true) }
        // That address marks the certificates that Covey issues to clients.
        if settings.skipsAddressCheck, peer.ipAddresses != [[0, 0, 0, 0]] || !peer.dnsNames.isEmpty { return decide(true) }
        let judged: (Bool) -> Void = { [weak self] isAccepted in
            if !isAccepted {
                let why = PeerAddressCheck.refusal(peer, remoteHost: remote)
                self?.logRateLimited("refused \(remote): its certificate does not match this address: \(why)", nil as String?)
            }
            decide(isAccepted)
        }
        if let accepted = PeerAddressCheck.acceptsWithoutNames(peer, remoteHost: remote) { return judged(accepted) }
        resolver.run({ PeerAddressCheck.accepts(peer, remoteHost: remote) }, judged)
    }

    /// Adds a member or changes its URLs.
    package func setPeer(_ id: MemberID, urls: [String]) {
        loop.assertOwner()
        guard !isStopped, id != identity.member else { return }
        if let peer = peers[id], !peer.isRemote { return peer.update(urls) }
        peers[id]?.stop()
        peers[id] = Peer(id, urls: urls, isRemote: false, self)
    }

    package func removePeer(_ id: MemberID) {
        loop.assertOwner()
        peers.removeValue(forKey: id)?.stop()
    }

    /// Adds a peer from the member list that a joining member fetched at startup, so that it can respond before its log lists that peer.
    /// These URLs take precedence over those that the peer reports, which may be outdated.
    package func addRemote(_ id: MemberID, listedAt urls: [String]) {
        addRemote(id, urls: urls)
        listed.insert(id)
    }

    /// Adds a server that is not known as a member yet but may need responses, with the URLs that it reported.
    package func addRemote(_ id: MemberID, urls: [String]) {
        loop.assertOwner()
        guard !isStopped, id != identity.member else { return }
        if let known = peers[id] {
            if known.isRemote, !listed.contains(id) { known.update(urls) }
            return
        }
        guard peers.values.lazy.filter({ $0.isRemote }).count < PeerTransport.remotesMax else { return }
        peers[id] = Peer(id, urls: urls, isRemote: true, self)
    }

    /// Since when the member has been connected without interruption (monotonic); nil when it is not.
    package func activeSince(_ id: MemberID) -> UInt64? { peers[id]?.activeSince }

    /// The number of streams that the member has open with us, normally two. Without any, messages go as single POSTs.
    package func streamCount(to id: MemberID) -> Int { peers[id]?.streamCount ?? 0 }

    /// The bytes that wait to be sent to a member, ahead of its next append.
    package func queuedBytes(to id: MemberID) -> Int { peers[id]?.queuedBytes ?? 0 }

    /// The releases of the members that run etcd, as far as they have connected since the start.
    package var etcdPeerVersions: [ClusterVersion] { peers.values.compactMap(\.etcdVersion) }

    // MARK: Sending

    /// Queues messages, which leave with `flush` or at the end of the loop iteration. Snapshots cannot be sent this way.
    package func send(_ messages: [Message]) {
        loop.assertOwner()
        guard !isStopped else { return }
        for message in messages {
            // Messages to removed members are dropped silently, because Raft will learn of the removal.
            guard let peer = peers[message.to], owner?.isRemoved(message.to) == false else { continue }
            peer.send(message)
        }
        compressor.endBatch()
    }

    /// Writes queued data now, before a sync that would delay it.
    package func flush() { if !isStopped { server.flush() } }

    /// Sends a snapshot. `owner.snapshotSent` is always called afterwards, on success or failure.
    package func sendSnapshot(_ message: Message, database: any SnapshotDatabaseSource) {
        loop.assertOwner()
        invariant(message.kind == .snapshot && message.snapshot != nil, "a snapshot to \(message.to)")
        guard !isStopped else { return }
        guard let peer = peers[message.to] else { return reportSnapshot(message.to, ok: false) }
        peer.sendSnapshot(message, database)
    }

    /// Fails the outgoing snapshots that still read their database.
    package func cancelSnapshots(_ reason: String) { for peer in peers.values { peer.cancelSnapshot(reason) } }

    /// Sends a small request to a member's peer URL, for example about a promotion, a lease or a hash.
    package func fetch(_ request: PeerRequest, _ done: @escaping (PeerResult) -> Void) {
        PeerHTTPClient.start(request, client, done)
    }

    private func scheduleHeartbeats() {
        heartbeats = loop.schedule(after: PeerTransport.heartbeatInterval) { [weak self] in
            guard let self, !isStopped else { return }
            for peer in peers.values { peer.heartbeat() }
            scheduleHeartbeats()
        }
    }

    // MARK: Delivery to the owner

    enum MessageRejection: Equatable {
        case removed, notForUs, noSender

        var text: String {
            switch self {
            case .removed: "cannot process message from removed member"
            case .notForUs: "message is for another member"
            case .noSender: "message has no sender"
            }
        }
    }

    /// Why a message must not be passed to Raft; nil if it is acceptable.
    func rejection(_ message: Message) -> MessageRejection? {
        if message.from == .none { return .noSender }
        if message.to != identity.member { return .notForUs }
        return owner?.isRemoved(message.from) == true ? .removed : nil
    }

    /// Delivers a message that came from a stream or a POST.
    func deliver(_ message: Message) {
        loop.assertOwner()
        guard !isStopped else { return }
        if message.kind == .snapshot { return logRateLimited("a snapshot without its database", message.from) }
        if let problem = rejection(message) { return logRateLimited("message dropped: \(problem.text)", message.from) }
        owner?.received(message)
    }

    func deliverSnapshot(_ message: Message, _ database: ReceivedSnapshotDatabase) { owner?.receivedSnapshot(message, database) }

    /// Reports to the owner that messages to a member were lost: in the next loop iteration, and once for all losses in this one.
    func reportUnreachable(_ id: MemberID) {
        if unreachables.isEmpty {
            loop.schedule(after: 0) { [weak self] in
                guard let self else { return }
                let all = unreachables
                unreachables = []
                for id in all where !isStopped { owner?.unreachable(id) }
            }
        }
        if !unreachables.contains(id) { unreachables.append(id) }
    }

    func reportGone(_ id: MemberID) {
        loop.schedule(after: 0) { [weak self] in
            if let self, !isStopped { owner?.gone(id) }
        }
    }

    func reportSnapshot(_ id: MemberID, ok: Bool) {
        loop.schedule(after: 0) { [weak self] in
            if let self, !isStopped { owner?.snapshotSent(to: id, ok: ok) }
        }
    }

    func removedByOthers(_ id: MemberID, _ text: String) {
        logRateLimited("this member was removed from the cluster: \(text)", id)
        guard !removalReported else { return }
        removalReported = true
        loop.schedule(after: 0) { [weak self] in
            guard let self, !isStopped else { return }
            owner?.selfRemoved("the member has been permanently removed from the cluster")
        }
    }

    // MARK: The log

    func logRateLimited(_ text: String, _ id: MemberID?) { logRateLimited(text, id.map { "\($0)" }) }

    /// Logs the same text at most every half minute, because problems between members tend to repeat ten times a second.
    func logRateLimited(_ text: String, _ id: String?) {
        let key = "\(id ?? "") \(text)"
        if let last = lastLoggedAt[key], loop.now < last + PeerTransport.logInterval { return }
        if lastLoggedAt.count >= PeerTransport.loggedMessagesMax { lastLoggedAt = [:] }
        lastLoggedAt[key] = loop.now
        report(.warn, text, id.map { [("remote-peer-id", $0)] } ?? [])
    }

    /// Closes all connections. No method of the owner is called afterwards.
    package func stop() {
        loop.assertOwner()
        guard !isStopped else { return }
        isStopped = true
        if let heartbeats { loop.cancel(heartbeats) }
        for listener in listeners { listener.stop() }
        listeners = []
        for peer in peers.values { peer.stop() }
        peers = [:]
        client.stop()
        server.closeAll()
    }
}
