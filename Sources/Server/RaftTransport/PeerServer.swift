// The HTTP handlers of the peer port. The error texts are part of etcd's protocol.

import Formats
import HTTP1
import Linux
import Primitives
import Raft
import RaftWire
import StateMachine
import Transport

extension PeerTransport {
    /// The limit for a message posted to /raft.
    static let messageBytesMax = 512 << 20
    private static let endpointBodyBytesMax = 1 << 20

    var clusterHeader: [(name: String, value: String)] { [(PeerHeaders.Name.cluster, "\(identity.cluster)")] }

    /// Called when a request's headers have arrived. Either responds immediately, or returns the receiver for the body.
    func serve(_ request: HTTPRequest, _ call: ServerCall) -> (any HTTPBodyReceiver)? {
        let path = request.path
        switch path {
        case "/raft":
            guard allow("POST", request, call), check(request, call, clusterHeader) else { return nil }
            return bufferBody(call, max: PeerTransport.messageBytesMax) { [self] in posted($0, call) }
        case "/raft/snapshot", "/covey/snapshot":
            guard allow("POST", request, call), check(request, call, clusterHeader) else { return nil }
            return openSnapshot(request, call)
        case "/raft/probing":
            server.respond(
                call, status: 200, headers: [("Content-Type", "text/plain; charset=utf-8")],
                body: ProbeResponse.encode(Clock.wall()))
            return nil
        case _ where path.hasPrefix("/raft/stream/"):
            openStream(path, request, call)
            return nil
        default: return routeEndpoint(path, request, call)
        }
    }

    // MARK: Checks

    private func allow(_ method: String, _ request: HTTPRequest, _ call: ServerCall, says: Bool = true) -> Bool {
        if request.method == method { return true }
        server.respond(call, .error(405, "Method Not Allowed"), says ? [("Allow", method)] : [])
        return false
    }

    /// Checks the version and cluster ID headers. An unknown sender that passes is added as a remote, so that Raft can respond to it.
    private func check(_ request: HTTPRequest, _ call: ServerCall, _ headers: [(name: String, value: String)]) -> Bool {
        switch self.headers.check(request) {
        case .abort:
            server.abort(call)
            return false
        case .refused(let text):
            logRateLimited("refused \(request.method) \(request.path): \(text)", request.header("x-server-from"))
            server.respond(call, .error(412, text), headers)
            return false
        case .good:
            if request.method == "POST" { noteSender(request) }
            return true
        }
    }

    private func noteSender(_ request: HTTPRequest) {
        guard let sender = PeerHeaders.sender(request), owner?.isRemoved(sender.id) == false else { return }
        addRemote(sender.id, urls: sender.urls)
    }

    private func bufferBody(_ call: ServerCall, max: Int, _ done: @escaping (Bytes) -> Void) -> any HTTPBodyReceiver {
        BufferedBody(max: max, bodyBudget, done) { [self] in server.respond(call, $0, []) }
    }

    // MARK: Messages

    private func posted(_ body: Bytes, _ call: ServerCall) {
        let message: Message
        do throws(PeerWireError) {
            message = try RaftMessageCodec.decode(body.rawSpan)
        } catch .unknownMessageKind {
            return server.respond(call, .error(500, "error processing raft message"), clusterHeader)
        } catch { return server.respond(call, .error(400, "error unmarshalling raft message"), clusterHeader) }
        peers[message.from]?.counters?.receivedBytes.increment(by: body.count)
        if let problem = rejection(message) {
            let response: PeerEndpointResponse =
                problem == .removed ? .error(403, problem.text) : .error(500, "error processing raft message")
            return server.respond(call, response, clusterHeader)
        }
        // A snapshot must come together with its database.
        guard message.kind != .snapshot else {
            return server.respond(call, .error(500, "error processing raft message"), clusterHeader)
        }
        deliver(message)
        server.respond(call, status: 204, headers: clusterHeader, body: [])
    }

    private func openSnapshot(_ request: HTTPRequest, _ call: ServerCall) -> (any HTTPBodyReceiver)? {
        guard snapshotsUnderWay.count < SnapshotReceiver.concurrencyMax else {
            server.respond(call, .error(500, "failed to save KV snapshot (too many at once)"), clusterHeader)
            return nil
        }
        snapshotsSeen += 1
        var sink: any SnapshotSink
        if let store = settings.storePath, let trees = request.header("x-covey-image-trees").flatMap({ BoltBucketPageRange.parse($0) }) {
            sink = SnapshotStoreSink(
                "\(store).incoming-\(snapshotsSeen)", trees, format: settings.storeFormat(), checks: settings.checksDatabases)
        } else {
            sink = SnapshotFileSink("\(settings.snapshotDirectory)/tmp\(Clock.wall())-\(snapshotsSeen)", checks: settings.checksDatabases)
        }
        let expectedBytes = request.header("x-covey-image-bytes").flatMap { UInt64($0) }
        if request.header("x-covey-snapshot-encoding") == PeerHeaders.snapshotEncoding {
            sink = DecompressingSnapshotSink(sink, byteCount: expectedBytes ?? 0)
        }
        let receiver = SnapshotReceiver(self, call, sink, expectedBytes: expectedBytes)
        snapshotsUnderWay[ObjectIdentifier(receiver)] = receiver
        return receiver
    }

    func snapshotEnded(_ receiver: SnapshotReceiver) { snapshotsUnderWay[ObjectIdentifier(receiver)] = nil }

    // MARK: Streams

    private func openStream(_ path: String, _ request: HTTPRequest, _ call: ServerCall) {
        guard allow("GET", request, call) else { return }
        let own = [(name: PeerHeaders.Name.version, value: headers.versionText)] + clusterHeader
        guard check(request, call, own) else { return }
        func refuse(_ status: Int, _ text: String) { server.respond(call, .error(status, text), own) }
        let parts = path.split(separator: "/", omittingEmptySubsequences: false)
        guard parts.count == 5, let kind = RaftStreamKind(rawValue: String(parts[3])) else { return refuse(404, "invalid path") }
        guard let id = MemberID(hexadecimal: parts[4]) else { return refuse(404, "invalid from") }
        if owner?.isRemoved(id) == true { return refuse(410, "removed member") }
        guard let peer = peers[id], !peer.isRemote else {
            noteSender(request)
            return refuse(404, "error sender not found")
        }
        guard request.header("x-raft-to") == "\(identity.member)" else { return refuse(412, "to field mismatch") }
        let isCompressed = settings.compressesEntries && request.header("x-covey-entry-encoding") == PeerHeaders.entryEncoding
        let encoding = isCompressed ? [(name: PeerHeaders.Name.entryEncoding, value: PeerHeaders.entryEncoding)] : []
        server.startEndless(call, status: 200, headers: own + encoding)
        peer.etcdVersion = PeerHeaders.etcdVersion(ofStreamReader: request)
        peer.acceptsCompressedSnapshots = request.header("x-covey-snapshot-encoding") == PeerHeaders.snapshotEncoding
        peer.attach(kind, call, isCompressed: isCompressed)
    }

    // MARK: Other endpoints

    private func routeEndpoint(_ path: String, _ request: HTTPRequest, _ call: ServerCall) -> (any HTTPBodyReceiver)? {
        switch path {
        case "/members":
            let wantsFormat = request.query.contains { $0.name == "data-format" }
            let format = wantsFormat ? [(name: PeerResponse.dataFormatHeader, value: "\(settings.storeFormat().rawValue)")] : []
            if allow("GET", request, call) { dispatch(.members, call, clusterHeader + format) }
        case "/version":
            if allow("GET", request, call) { dispatch(.version, call, []) }
        case "/downgrade/enabled":
            guard allow("GET", request, call) else { return nil }
            // The response may be asynchronous, so return a body receiver to keep the call open.
            return bufferBody(call, max: PeerTransport.endpointBodyBytesMax) { [self] _ in dispatch(.downgradeEnabled, call, clusterHeader)
            }
        case "/members/hashkv":
            guard allow("GET", request, call) else { return nil }
            if let cluster = request.header("x-etcd-cluster-id"), !cluster.isEmpty, cluster != "\(identity.cluster)" {
                server.respond(call, .error(412, PeerHeaders.otherCluster), clusterHeader)
                return nil
            }
            return bufferBody(call, max: PeerTransport.endpointBodyBytesMax) { [self] in dispatch(.hashKV(body: $0), call, clusterHeader) }
        case "/leases":
            guard allow("POST", request, call, says: false) else { return nil }
            return bufferBody(call, max: PeerTransport.endpointBodyBytesMax) { [self] in dispatch(.leaseKeepAlive(body: $0), call, []) }
        case "/leases/internal":
            guard allow("POST", request, call, says: false) else { return nil }
            return bufferBody(call, max: PeerTransport.endpointBodyBytesMax) { [self] body in
                // Reject an empty body explicitly. Old etcd members drop the connection on it.
                if body.isEmpty { return server.respond(call, .error(400, "error unmarshalling request"), []) }
                dispatch(.leaseTimeToLive(body: body), call, [])
            }
        case "/covey/ack-watermark", "/covey/revisions", "/covey/store":
            guard allow("POST", request, call) else { return nil }
            guard request.header("x-etcd-cluster-id") == "\(identity.cluster)" else {
                server.respond(call, .error(412, PeerHeaders.otherCluster), clusterHeader)
                return nil
            }
            return bufferBody(call, max: 256) { [self] body in
                let page: PeerEndpoint =
                    switch path {
                    case "/covey/revisions": .revisions(body: body)
                    case "/covey/store": .store(body: body)
                    default: .ackWatermark(body: body)
                    }
                dispatch(page, call, clusterHeader)
            }
        case _ where path.hasPrefix("/members/promote/"):
            guard allow("POST", request, call) else { return nil }
            let text = String(path.dropFirst("/members/promote/".count))
            guard !text.hasPrefix("+"), let id = UInt64(text) else {
                server.respond(call, .error(404, "member \(text) not found in cluster"), clusterHeader)
                return nil
            }
            let isCheckOnly = request.query.contains { $0.name == "check-only" }
            let page: PeerEndpoint =
                isCheckOnly ? .checkPromotion(MemberID(id)) : .promote(MemberID(id), token: request.header("authorization"))
            return bufferBody(call, max: PeerTransport.endpointBodyBytesMax) { [self] _ in dispatch(page, call, clusterHeader) }
        default: server.respond(call, .error(404, "404 page not found"), [])
        }
        return nil
    }

    /// Passes a request to the owner, which may respond asynchronously. The response is dropped if the transport no longer exists.
    private func dispatch(_ page: PeerEndpoint, _ call: ServerCall, _ headers: [(name: String, value: String)]) {
        guard let owner else { return server.abort(call) }
        owner.serveEndpoint(page) { [weak self] in self?.server.respond(call, $0, headers) }
    }
}

extension HTTPServer {
    func respond(_ call: ServerCall, _ response: PeerEndpointResponse, _ headers: [(name: String, value: String)]) {
        var all = [(name: "Content-Type", value: response.contentType)]
        if response.contentType == PeerEndpointResponse.errorType { all.append(("X-Content-Type-Options", "nosniff")) }
        respond(call, status: response.status, headers: all + headers, body: response.body)
    }
}

/// The memory for the request bodies of all peer connections together.
final class PeerBodyBudget {
    /// Bodies up to this size are always accepted, so that large ones cannot block votes and lease renewals.
    static let smallBytes = 16 << 10
    fileprivate var bytesLeft: Int

    init(bytesMax: Int) { bytesLeft = bytesMax }
}

/// Collects a body of bounded size.
final class BufferedBody: HTTPBodyReceiver {
    private var bytes: Bytes = []
    private let max: Int
    private var done: ((Bytes) -> Void)?
    private let budget: PeerBodyBudget
    private let refuse: (PeerEndpointResponse) -> Void

    init(max: Int, _ budget: PeerBodyBudget, _ done: @escaping (Bytes) -> Void, refuse: @escaping (PeerEndpointResponse) -> Void) {
        (self.max, self.budget, self.done, self.refuse) = (max, budget, done, refuse)
    }

    deinit { budget.bytesLeft += bytes.count }

    func received(_ chunk: RawSpan) {
        guard done != nil else { return }
        let size = bytes.count + chunk.byteCount
        guard size <= max, size <= PeerBodyBudget.smallBytes || chunk.byteCount <= budget.bytesLeft else {
            failed()
            return refuse(size > max ? .error(413, "request body is larger than \(max) bytes") : .error(503, "too many large requests"))
        }
        budget.bytesLeft -= chunk.byteCount
        bytes.append(chunk)
    }

    func ended() {
        let done = done
        self.done = nil
        done?(bytes)
    }

    func failed() { done = nil }
}
