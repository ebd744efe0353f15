// Reads a Raft stream from a peer: GET /raft/stream/KIND/LOCAL-ID, whose response is an endless sequence of messages. It reconnects after a
// failure, at most every 100 ms.

import Compatibility
import HTTP1
import Linux
import Primitives
import Raft
import RaftWire
import Telemetry
import Transport

final class RaftStreamReader: HTTP1ResponseHandler {
    static let retryInterval: UInt64 = 100_000_000
    /// The stream counts as dead after this long without data. Peers send three link heartbeats in this time.
    static let idleTimeout: UInt64 = 5_000_000_000
    /// The limit for the text of an error.
    private static let textBytesMax = 4096

    let kind: RaftStreamKind
    /// Unowned: the peer holds this object, and stops it before the transport releases the peer. No callback uses the peer after that.
    private unowned let peer: Peer
    private var call: HTTP1ClientCall?
    private var origin: HTTPOrigin?
    private var lastAttempt: UInt64 = 0
    private var timer: TimerID?
    private var isStopped = false
    private var status = 0
    private var isCompressed = false
    private var text: Bytes = []
    private var appends: AppendStreamDecoder
    private var messages = MessageStreamDecoder()
    private(set) var isConnected = false

    init(_ kind: RaftStreamKind, _ peer: Peer) {
        self.kind = kind
        self.peer = peer
        appends = AppendStreamDecoder(from: peer.id, to: peer.transport.identity.member)
    }

    func start() {
        guard !isStopped, call == nil, timer == nil else { return }
        let loop = peer.transport.loop
        let now = Clock.monotonic()
        let next = lastAttempt + RaftStreamReader.retryInterval
        if lastAttempt != 0 && next > now {
            timer = loop.schedule(after: next - now) { [weak self] in
                self?.timer = nil
                self?.dial(Clock.monotonic())
            }
        } else {
            dial(now)
        }
    }

    private func dial(_ now: UInt64) {
        guard !isStopped, let origin = peer.urls.current else { return }
        lastAttempt = now
        self.origin = origin
        status = 0
        text = []
        appends = AppendStreamDecoder(from: peer.id, to: peer.transport.identity.member)
        messages = MessageStreamDecoder()
        var fields = peer.transport.headers.outgoing
        fields.append(PeerHeaders.Name.to, "\(peer.id)")
        fields.append(PeerHeaders.Name.release, ReleaseVersion.covey)
        if peer.transport.settings.compressesEntries {
            fields.append(PeerHeaders.Name.entryEncoding, PeerHeaders.entryEncoding)
            fields.append(PeerHeaders.Name.snapshotEncoding, PeerHeaders.snapshotEncoding)
        }
        var request = HTTP1ClientRequest(
            "GET", "/raft/stream/\(kind.rawValue)/\(peer.transport.identity.member)", fields: fields)
        request.usesPool = false
        request.isUrgent = true
        request.inactivityTimeout = RaftStreamReader.idleTimeout
        call = peer.transport.client.send(request, to: origin, self)
    }

    /// The URLs have changed. An open stream continues; an attempt to open one starts anew.
    func urlsChanged() {
        guard !isConnected else { return }
        call?.cancel()
        call = nil
        start()
    }

    func stop() {
        isStopped = true
        call?.cancel()
        call = nil
        if let timer { peer.transport.loop.cancel(timer) }
        timer = nil
        isConnected = false
    }

    // MARK: The response

    func head(_ head: HTTPResponseHead) {
        status = head.status
        guard status == 200 else { return }
        guard PeerHeaders.streamVersion(head.fields) != nil else {
            call?.cancel()
            return broken("the peer's version does not support Raft streams: \(head.fields[PeerHeaders.Name.version] ?? "none")")
        }
        isCompressed = peer.transport.settings.compressesEntries && head.fields[PeerHeaders.Name.entryEncoding] == PeerHeaders.entryEncoding
        isConnected = true
        log(.info, "established TCP streaming connection with remote peer")
        peer.readerChanged(self, problem: nil)
    }

    func body(_ bytes: RawSpan) {
        guard status == 200 else {
            if text.count < RaftStreamReader.textBytesMax { text.append(bytes) }
            return
        }
        peer.counters?.receivedBytes.increment(by: bytes.byteCount)
        do throws(PeerWireError) {
            var failure: PeerWireError?
            switch kind {
            case .append: try appends.feed(bytes) { deliver($0, &failure) }
            case .message: try messages.feed(bytes, foreign: { logSkipped($0) }) { deliver($0, &failure) }
            }
            if let failure { throw failure }
        } catch {
            if isStopped { return }
            peer.counters?.receivedFailures.increment()
            call?.cancel()
            broken("malformed message: \(error)")
        }
    }

    /// The owner's reaction to a message may stop this reader; the remaining bytes are then dropped, as after a failure.
    private func deliver(_ message: Message, _ failure: inout PeerWireError?) {
        guard !isStopped, failure == nil else { return }
        var message = message
        do throws(PeerWireError) {
            if isCompressed { try peer.transport.decompressor.decompress(&message) }
            peer.transport.deliver(message)
        } catch { failure = error }
    }

    private func logSkipped(_ error: PeerWireError) {
        if !isStopped { peer.transport.logRateLimited("skipped message: \(error)", peer.id) }
    }

    func ended() {
        if status == 200 { return broken("the member closed the stream") }
        let line = String(decoding: text.prefix { $0 != 0x0a }, as: UTF8.self)
        if status == 410 { return peer.transport.removedByOthers(peer.id, line) }
        broken("\(status) \(line)")
    }

    func failed(_ error: HTTPClientError) {
        let url = origin
        broken("\(error)")
        if case .refused = error, let url, !isStopped { peer.refused(at: url) }
    }

    /// Logs with etcd's wording, which tools search for.
    private func log(_ level: LogLevel, _ message: String, _ reason: String? = nil) {
        peer.transport.report(
            level, message,
            [("stream-reader-type", kind.rawValue), ("remote-peer-id", "\(peer.id)")] + (reason.map { [("error", $0)] } ?? []))
    }

    private func broken(_ reason: String) {
        call = nil
        let wasConnected = isConnected
        isConnected = false
        guard !isStopped else { return }
        if wasConnected { log(.warn, "lost TCP streaming connection with remote peer", reason) }
        if let origin { peer.urls.failed(origin) }
        peer.readerChanged(self, problem: reason)
        start()
    }
}
