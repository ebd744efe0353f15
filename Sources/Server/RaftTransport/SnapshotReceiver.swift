// Receives POST /raft/snapshot, whose body is a length, a Raft message and the database. The database is written as it arrives, to a file
// or directly into a store. Reading from the socket pauses when the disk falls behind.

import HTTP1
import Linux
import Primitives
import Raft
import RaftWire
import Telemetry
import Transport

package final class SnapshotReceiver: HTTPBodyReceiver {
    /// The limit for the message, which contains the membership.
    static let messageBytesMax = 64 << 20
    /// How many snapshots may arrive at the same time.
    static let concurrencyMax = 4
    /// Backpressure limits for bytes queued for the disk: reading pauses above `aheadMax`, and resumes below `aheadLow`.
    static let aheadMax = 8 << 20
    static let aheadLow = 2 << 20
    private static let progressInterval: UInt64 = 10_000_000_000

    /// Unowned: the transport holds the receiver and its connection, and results from the disk are dropped once it has stopped.
    private unowned let transport: PeerTransport
    private let call: ServerCall
    private let sink: any SnapshotSink
    private var prefix: Bytes = []
    private var message: Message?
    private var counters: PeerCounters.SnapshotCounters?
    private let startedAt: UInt64
    private let expectedBytes: UInt64?
    private var writtenBytes = 0
    private var ahead = 0
    private var isPaused = false
    private var isOver = false
    private var hasWritten = false
    /// Small chunks are collected up to this size before they are written.
    private var chunk: Bytes = []
    private static let chunkBytes = 256 << 10

    init(_ transport: PeerTransport, _ call: ServerCall, _ sink: any SnapshotSink, expectedBytes: UInt64?) {
        self.expectedBytes = expectedBytes
        self.transport = transport
        self.call = call
        self.sink = sink
        startedAt = transport.loop.now
    }

    package func received(_ bytes: RawSpan) {
        guard !isOver else { return }
        var start = 0
        if message == nil {
            start = takePrefix(bytes)
            guard message != nil else { return }
        }
        chunk.append(bytes.extracting(start..<bytes.byteCount))
        if chunk.count >= SnapshotReceiver.chunkBytes { write() }
    }

    /// Reads the length and the message at the beginning, and returns how many of the bytes belong to them.
    private func takePrefix(_ bytes: RawSpan) -> Int {
        var at = 0
        while message == nil && !isOver && at < bytes.byteCount {
            let need = prefix.count < 8 ? 8 : 8 + messageLength
            let count = min(need - prefix.count, bytes.byteCount - at)
            prefix.append(bytes.extracting(at..<at + count))
            at += count
            if prefix.count == 8 && messageLength > SnapshotReceiver.messageBytesMax {
                refuse(400, "failed to decode raft message (snapshot: message of \(messageLength) bytes is too long)")
            } else if prefix.count >= 8 && prefix.count == 8 + messageLength {
                decode()
            }
        }
        return at
    }

    private var messageLength: Int { prefix.prefix(8).reduce(0) { $0 << 8 | UInt64($1) }.clampedToInt }

    private func decode() {
        let message: Message
        let prefix = prefix
        do throws(PeerWireError) {
            message = try RaftMessageCodec.decode(prefix.rawSpan.extracting(8..<prefix.count))
        } catch .unknownMessageKind {
            return refuse(400, "wrong raft message type")
        } catch { return refuse(400, "failed to decode raft message (\(error))") }
        self.prefix = []
        guard message.kind == .snapshot else { return refuse(400, "wrong raft message type") }
        if let problem = transport.rejection(message) {
            return refuse(problem == .removed ? 403 : 500, "failed to process raft message (\(problem.text))")
        }
        self.message = message
        counters = transport.settings.metrics.map { PeerCounters.receiving($0, from: message.from) }
        counters?.underWay.add(1)
        transport.report(
            .info, "receiving database snapshot",
            [("remote-snapshot-sender-id", "\(message.from)"), ("snapshot-index", "\(message.snapshot?.metadata.index ?? 0)")])
        logProgressPeriodically(from: message.from)
    }

    private func logProgressPeriodically(from sender: MemberID) {
        transport.loop.schedule(after: Self.progressInterval) { [weak self, weak transport] in
            guard let self, let transport, !isOver else { return }
            let total = expectedBytes.map { [("total-bytes", "\($0)")] } ?? []
            transport.report(
                .info, "snapshot transfer in progress", [("remote-snapshot-sender-id", "\(sender)"), ("bytes", "\(writtenBytes)")] + total)
            logProgressPeriodically(from: sender)
        }
    }

    private func updateGauges() {
        transport.settings.metrics?.snapshotReceiveBytes.set(isOver ? 0 : writtenBytes)
        transport.settings.metrics?.snapshotReceiveExpectedBytes.set(isOver ? 0 : expectedBytes ?? 0)
    }

    // MARK: To the disk

    private func write() {
        let bytes = chunk
        chunk = []
        guard !bytes.isEmpty else { return }
        ahead += bytes.count
        hasWritten = true
        if ahead > SnapshotReceiver.aheadMax && !isPaused {
            isPaused = true
            transport.server.pauseBody(call, true)
        }
        transport.largestSnapshotAhead = max(transport.largestSnapshotAhead, ahead)
        onDisk({ sink throws(PeerFailure) in
            _ = Failpoint.snapshotReceive.hit()
            return try sink.write(bytes)
        }) { [self] result in
            ahead -= bytes.count
            switch result {
            case .success(let count): writtenBytes += count
            case .failure(let problem): return refuse(500, "failed to save KV snapshot (\(problem))")
            }
            updateGauges()
            if isPaused && ahead < SnapshotReceiver.aheadLow {
                isPaused = false
                transport.server.pauseBody(call, false)
            }
        }
    }

    package func ended() {
        guard !isOver else { return }
        guard let message else { return refuse(400, "failed to decode raft message (unexpected EOF)") }
        write()
        onDisk({ sink throws(PeerFailure) in try sink.finish() }) { [self] result in
            if isOver { return }
            if case .failure(let problem) = result { return refuse(500, "failed to save KV snapshot (\(problem))") }
            invariant(ahead == 0, "a snapshot is delivered before all of it is written")
            end()
            counters?.successes.increment()
            counters?.duration.observe(nanoseconds: transport.loop.now - startedAt)
            transport.deliverSnapshot(message, sink.result)
            transport.server.respond(call, status: 204, headers: transport.clusterHeader, body: [])
        }
    }

    /// Runs `work` on the disk's thread, in order, and `done` on the loop unless the transport has stopped.
    private func onDisk<Value: Sendable>(
        _ work: @escaping @Sendable (any SnapshotSink) throws(PeerFailure) -> Value, _ done: @escaping (Result<Value, PeerFailure>) -> Void
    ) {
        let sink = sink
        transport.disk.run(
            transport.loop,
            { () -> Result<Value, PeerFailure> in
                do throws(PeerFailure) { return .success(try work(sink)) } catch { return .failure(error) }
            }
        ) { [weak transport] result in
            if transport?.isStopped == false { done(result) }
        }
    }

    // MARK: The end

    private func refuse(_ status: Int, _ text: String) {
        guard !isOver else { return }
        drop()
        transport.logRateLimited("snapshot refused: \(text)", message?.from)
        transport.server.respond(call, .error(status, text), transport.clusterHeader)
    }

    package func failed() {
        guard !isOver else { return }
        drop()
        transport.logRateLimited("the sender aborted a snapshot transfer", message?.from)
    }

    private func drop() {
        end()
        counters?.failures.increment()
        chunk = []
        if hasWritten {
            let sink = sink
            transport.disk.run(transport.loop, { sink.remove() }) {}
        }
    }

    private func end() {
        invariant(!isOver, "a snapshot transfer ends once")
        isOver = true
        updateGauges()
        counters?.underWay.add(-1)
        transport.snapshotEnded(self)
    }
}

extension UInt64 {
    fileprivate var clampedToInt: Int { Int(clamping: self) - (self > UInt64(Int.max - 8) ? 8 : 0) }
}
