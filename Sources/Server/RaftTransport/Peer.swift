// The connection state of one peer, and the channels that carry messages to it.
//
//     a member      two streams that it opened (writers), two that we opened (readers), POSTs, one snapshot
//     a remote      POSTs only: a server that contacted us before we knew it as a member, and needs responses

import Compatibility
import Linux
import Primitives
import Raft
import RaftWire
import Telemetry
import Transport

final class Peer {
    let id: MemberID
    /// Unowned: the transport holds its peers, and lives until its loop has finished.
    unowned let transport: PeerTransport
    let isRemote: Bool
    var urls: PeerURLPicker
    let counters: PeerCounters?

    private var appendWriter: RaftStreamWriter?
    private var messageWriter: RaftStreamWriter?
    private var readers: [RaftStreamReader] = []
    private var pipeline: PeerPipeline!
    private var snapshot: SnapshotSender?
    private var prober: PeerProber?

    /// The URLs that have refused connections since the member disconnected. Nil while it is connected, and once it has been reported as
    /// gone.
    private var refusals: [HTTPOrigin]?
    /// Since when the member has been connected, in monotonic nanoseconds; nil when it is not.
    private(set) var activeSince: UInt64?
    /// What the member's last request for a stream said about it.
    var etcdVersion: ClusterVersion?
    var acceptsCompressedSnapshots = false

    init(_ id: MemberID, urls: [String], isRemote: Bool, _ transport: PeerTransport) {
        invariant(id != transport.identity.member, "a member is its own peer")
        self.id = id
        self.transport = transport
        self.isRemote = isRemote
        self.urls = PeerURLPicker(urls)
        counters = transport.settings.metrics.map { PeerCounters($0, local: transport.identity.member, remote: id) }
        pipeline = PeerPipeline(self)
        guard !isRemote else { return }
        counters?.known.set(1)
        readers = RaftStreamKind.allCases.map { RaftStreamReader($0, self) }
        prober = PeerProber(self)
        for reader in readers { reader.start() }
    }

    func update(_ texts: [String]) {
        guard texts != urls.texts else { return }
        urls = PeerURLPicker(texts)
        for reader in readers { reader.urlsChanged() }
    }

    func stop() {
        for reader in readers { reader.stop() }
        let (writers, snapshot) = ([appendWriter, messageWriter], snapshot)
        (appendWriter, messageWriter, self.snapshot) = (nil, nil, nil)
        for writer in writers { writer?.close() }
        pipeline.stop()
        snapshot?.stop()
        if snapshot != nil { transport.reportSnapshot(id, ok: false) }
        prober?.stop()
        activeSince = nil
        counters?.active.set(0)
        counters?.known.set(0)
    }

    // MARK: Sending

    /// The bytes that wait on the channel which the next append would take.
    var queuedBytes: Int { (appendWriter ?? messageWriter)?.queuedBytes ?? pipeline.queuedBytes }

    func send(_ message: Message) {
        invariant(message.kind != .snapshot, "snapshots are sent with sendSnapshot")
        invariant(message.to == id, "a message to \(message.to) is sent to \(id)")
        if message.kind == .append, let writer = appendWriter {
            if write(message, writer) { return }
        }
        if let writer = messageWriter, write(message, writer) { return }
        if !pipeline.send(message) { messageDropped() }
    }

    /// Returns false if the stream is closed and the message must use another channel.
    private func write(_ message: Message, _ writer: RaftStreamWriter) -> Bool {
        switch writer.send(message) {
        case .sent(let bytes, let saved):
            if saved > 0 { counters?.savedBytes.increment(by: saved) }
            counters?.sentBytes.increment(by: bytes)
            return true
        case .full:
            messageDropped()
            return true
        case .gone: return false
        }
    }

    private func messageDropped() {
        counters?.sentFailures.increment()
        if !isRemote { transport.reportUnreachable(id) }
    }

    func sendSnapshot(_ message: Message, _ database: any SnapshotDatabaseSource) {
        guard snapshot == nil, let origin = urls.current else { return transport.reportSnapshot(id, ok: false) }
        let sender = SnapshotSender(self, message, database, origin)
        snapshot = sender
        sender.start()
    }

    func cancelSnapshot(_ reason: String) { snapshot?.cancel(reason) }

    func snapshotFinished(_ problem: String?) {
        snapshot = nil
        if let problem {
            transport.logRateLimited(problem, id)
            transport.reportUnreachable(id)
        }
        transport.reportSnapshot(id, ok: problem == nil)
    }

    // MARK: Streams opened by the peer

    func attach(_ kind: RaftStreamKind, _ call: ServerCall, isCompressed: Bool) {
        let compressor = isCompressed ? transport.compressor : nil
        let writer = RaftStreamWriter(kind, call, transport.server, compressor) { [weak self] in self?.detached($0) }
        let old: RaftStreamWriter?
        switch kind {
        case .append: (old, appendWriter) = (appendWriter, writer)
        case .message: (old, messageWriter) = (messageWriter, writer)
        }
        guard let old else { return }
        old.close()
        transport.reportUnreachable(id)
    }

    private func detached(_ writer: RaftStreamWriter) {
        if appendWriter === writer {
            appendWriter = nil
        } else if messageWriter === writer {
            messageWriter = nil
        } else {
            return
        }
        // The next process at that address may be etcd.
        if streamCount == 0 { acceptsCompressedSnapshots = false }
        // Messages in transit are lost.
        transport.reportUnreachable(id)
    }

    var streamCount: Int { (appendWriter == nil ? 0 : 1) + (messageWriter == nil ? 0 : 1) }

    func heartbeat() {
        appendWriter?.sendLinkHeartbeat()
        messageWriter?.sendLinkHeartbeat()
    }

    // MARK: Connectivity

    func readerChanged(_ reader: RaftStreamReader, problem: String?) {
        if let problem {
            if !readers.contains(where: { $0.isConnected }) { becameInactive() }
            transport.logRateLimited("stream \(reader.kind.rawValue): \(problem)", id)
        } else {
            becameActive()
        }
    }

    /// Called when a connection to this URL is refused. If all of the member's URLs refuse, its process has exited, which is reported once.
    /// A host that is down or partitioned does not respond at all.
    func refused(at url: HTTPOrigin) {
        guard var refusals else { return }
        if !refusals.contains(url) { refusals.append(url) }
        let isGone = urls.all.allSatisfy { refusals.contains($0) }
        self.refusals = isGone ? nil : refusals
        if isGone { transport.reportGone(id) }
    }

    func pipelineWorked() { if isRemote { becameActive() } }

    func pipelineFailed(_ problem: String) {
        counters?.sentFailures.increment()
        if isRemote { becameInactive() }
        transport.logRateLimited(problem, id)
        if !isRemote { transport.reportUnreachable(id) }
    }

    private func becameActive() {
        guard activeSince == nil else { return }
        // Use the loop's cached time, so that `activeSince` is never later than the `loop.now` that it is compared with.
        activeSince = transport.loop.now
        refusals = nil
        counters?.active.set(1)
        transport.journal(.info, .peerActive, [("remote-peer-id", "\(id)")])
    }

    private func becameInactive() {
        guard activeSince != nil else { return }
        activeSince = nil
        refusals = []
        counters?.active.set(0)
        counters?.disconnected.increment()
        transport.journal(.warn, .peerInactive, [("remote-peer-id", "\(id)")])
    }
}
