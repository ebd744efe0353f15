// Sends one snapshot to a member: the message, then the database, as the body of one POST. Another thread reads the database a few
// chunks ahead of the socket, so its size costs neither memory nor time on the loop.

import Formats
import HTTP1
import Linux
import Primitives
import Raft
import RaftWire
import Transport
import Zstandard

final class SnapshotSender: HTTP1ResponseHandler, HTTP1BodySource {
    static let chunkBytes = 256 << 10
    static let chunksAhead = 8
    /// The timeout for the receiver's response. It is long because the receiver first syncs the whole database.
    static let responseTimeout: UInt64 = 300_000_000_000
    /// How long the receiver may stall without reading. It is limited because the open read transaction makes the store grow.
    static let timeout: UInt64 = 60_000_000_000

    /// Unowned: the peer holds this object, and stops it before the transport releases the peer. No callback uses the peer after that.
    private unowned let peer: Peer
    /// The database being sent. Set to nil once it has been read, so that the store can reuse its pages.
    private var database: (any SnapshotDatabaseSource)?
    private var prefix: Bytes
    private let origin: HTTPOrigin
    private let isCompressed: Bool
    private var call: HTTP1ClientCall?
    private var chunks = Deque<Bytes>()
    private var isReading = false
    private var isComplete = false
    private var isBroken = false
    private var remainingBytes: Int
    private var status = 0
    private var text: Bytes = []
    private let startedAt: UInt64
    private var lastTaken: UInt64

    init(_ peer: Peer, _ message: Message, _ database: any SnapshotDatabaseSource, _ origin: HTTPOrigin) {
        self.peer = peer
        self.database = database
        self.origin = origin
        isCompressed = peer.acceptsCompressedSnapshots && peer.transport.settings.compressesEntries
        remainingBytes = database.byteCount
        startedAt = peer.transport.loop.now
        lastTaken = startedAt
        prefix = []
        MessageStreamEncoder.append(message, to: &prefix)
    }

    func start() {
        var fields = peer.transport.headers.outgoing
        fields.append("Content-Type", "application/octet-stream")
        if let trees = database?.trees { fields.append(PeerHeaders.Name.trees, BoltBucketPageRange.text(trees)) }
        fields.append(PeerHeaders.Name.imageBytes, "\(remainingBytes)")
        if isCompressed { fields.append(PeerHeaders.Name.snapshotEncoding, PeerHeaders.snapshotEncoding) }
        // etcd would install a compressed image as it is, so that goes to a path which only Covey has.
        var request = HTTP1ClientRequest("POST", isCompressed ? "/covey/snapshot" : "/raft/snapshot", fields: fields, body: .source(self))
        request.usesPool = false
        request.inactivityTimeout = SnapshotSender.responseTimeout
        peer.counters?.snapshotSends.underWay.add(1)
        call = peer.transport.client.send(request, to: origin, self)
        read()
        watch()
    }

    private func watch() {
        peer.transport.loop.schedule(after: SnapshotSender.timeout / 4) { [weak self] in
            guard let self, call != nil, database != nil else { return }
            guard !chunks.isEmpty, peer.transport.loop.now &- lastTaken > SnapshotSender.timeout else { return watch() }
            cancel("the member read nothing for \(SnapshotSender.timeout / 1_000_000_000) s")
        }
    }

    /// Has no effect once the whole database has been read.
    func cancel(_ reason: String) {
        guard let call, database != nil else { return }
        call.cancel()
        isBroken = true
        finish("POST /raft/snapshot: \(reason)")
    }

    func stop() {
        call?.cancel()
        call = nil
        isBroken = true
        database = nil
        peer.counters?.snapshotSends.underWay.add(-1)
    }

    // MARK: The body

    func produce(into output: inout Bytes) -> HTTP1BodyProgress {
        if isBroken { return .failed }
        lastTaken = peer.transport.loop.now
        if !prefix.isEmpty {
            output.append(contentsOf: prefix)
            prefix = []
            return remainingBytes == 0 && isComplete ? .end : .more
        }
        if chunks.isEmpty { return isComplete ? .end : .wait }
        let chunk = chunks.removeFirst()
        output.append(contentsOf: chunk)
        peer.counters?.sentBytes.increment(by: chunk.count)
        read()
        return chunks.isEmpty && isComplete ? .end : .more
    }

    /// Requests more chunks when few are left.
    private func read() {
        guard !isReading, !isComplete, !isBroken, chunks.count <= SnapshotSender.chunksAhead / 2, let database else { return }
        isReading = true
        peer.transport.scans.run(peer.transport.loop, { [isCompressed] in SnapshotSender.readChunks(database, compress: isCompressed) }) {
            [weak self] in self?.arrived($0)
        }
    }

    /// Chunks as they are sent, and the number of bytes of the database in them.
    private typealias Batch = (chunks: [Bytes], databaseBytes: Int)

    private static func readChunks(_ database: any SnapshotDatabaseSource, compress: Bool) -> Result<Batch, PeerFailure> {
        var batch: Batch = ([], 0)
        let zstd = compress ? ZstandardFrameCompressor() : nil
        do {
            while batch.chunks.count < chunksAhead / 2, let chunk = try database.next(chunkBytes) {
                var frame: Bytes = []
                zstd?.compress(chunk.rawSpan, into: &frame)
                batch.chunks.append(compress ? frame : chunk)
                batch.databaseBytes += chunk.count
            }
        } catch { return .failure(PeerFailure(description: "\(error)")) }
        return .success(batch)
    }

    private func arrived(_ result: Result<Batch, PeerFailure>) {
        invariant(isReading && chunks.count <= SnapshotSender.chunksAhead / 2, "chunks arrive that were not requested")
        isReading = false
        guard call != nil else { return }
        switch result {
        case .failure(let error): problem = "reading the database: \(error)"
        case .success(let (new, databaseBytes)):
            remainingBytes -= databaseBytes
            for chunk in new { chunks.append(chunk) }
            // The receiver would mistake a body of the wrong length for a complete database.
            if new.isEmpty {
                isComplete = true
                database = nil
            }
            if remainingBytes < 0 || (isComplete && remainingBytes > 0) { problem = "the database size differs from its announced size" }
        }
        if problem != nil { isBroken = true }
        call?.bodyReady()
    }

    private var problem: String?

    // MARK: The response

    func head(_ head: HTTPResponseHead) { status = head.status }
    func body(_ bytes: RawSpan) { if text.count < 4096 { text.append(bytes) } }

    func ended() {
        let line = String(decoding: text.prefix { $0 != 0x0a }, as: UTF8.self)
        finish(status == 204 ? nil : "POST /raft/snapshot: \(status) \(line)", removed: status == 403)
    }

    func failed(_ error: HTTPClientError) { finish(problem ?? "POST /raft/snapshot: \(error)") }

    private func finish(_ problem: String?, removed: Bool = false) {
        guard call != nil else { return }
        call = nil
        database = nil
        if let counters = peer.counters?.snapshotSends {
            counters.underWay.add(-1)
            if problem == nil {
                counters.successes.increment()
                counters.duration.observe(nanoseconds: peer.transport.loop.now - startedAt)
            } else {
                counters.failures.increment()
            }
        }
        if removed { peer.transport.removedByOthers(peer.id, problem ?? "") }
        if problem != nil { peer.urls.failed(origin) }
        peer.snapshotFinished(problem)
    }
}
