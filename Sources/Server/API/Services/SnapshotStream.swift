// Maintenance.Snapshot streams the store as a file. Another thread builds the image chunk by chunk as the client takes it, so its
// size costs neither memory nor time on the main thread. During the transfer the store cannot reuse freed pages, and grows; a
// client that stops reading is therefore cut off.

import GRPC
import LMDB
import Linux
import Primitives
import Protobuf
import Replica
import StateMachine
import Transport

final class SnapshotStream: StreamHandler {
    private static let chunkBytes = 32 * 1024
    private static let chunksAhead = 32

    private let member: ReplicaServer
    private let scans: Worker
    private let caller: Caller
    private let outlet: any StreamOutlet
    private var producer: SnapshotProducer?
    private var hasStarted = false
    private var startedAt: UInt64 = 0
    private var isOver = false
    /// Runs while the client's send queue is full. If it fires before the client reads more, the stream fails.
    private var timeout: TimerID?

    init(_ member: ReplicaServer, _ scans: Worker, _ caller: Caller, _ outlet: any StreamOutlet) {
        self.member = member
        self.scans = scans
        self.caller = caller
        self.outlet = outlet
    }

    func message(_ message: RawSpan) {
        guard !hasStarted else { return }
        hasStarted = true
        do throws(GRPCStatus) { _ = try member.state.requireAdmin(caller) } catch { return end(error) }
        member.whenStored { [weak self] in
            guard let self, !isOver else { return }
            producer = SnapshotProducer(member, scans)
            startedAt = Linux.Clock.monotonic()
            readMore()
        }
    }

    private func readMore() {
        producer?.chunks(SnapshotStream.chunksAhead, of: SnapshotStream.chunkBytes) { [weak self] result in
            self?.sendChunks(result)
        }
    }

    private func sendChunks(_ result: Result<[SnapshotProducer.Chunk], StoreError>) {
        guard !isOver else { return }
        switch result {
        case .failure(let error): end(GRPCStatus(.internal, "cannot read the store: \(error)"))
        case .success(let chunks):
            // The storage version is empty in a 3.5 cluster, which has none.
            let version = member.state.membership.version?.storageVersion.map { "\($0)" } ?? ""
            var queued = 0
            for chunk in chunks {
                var response = SnapshotResponse()
                response.remainingBytes = UInt64(chunk.remaining)
                response.blob = chunk.bytes
                response.version = version
                guard let waiting = outlet.send({ response.append(to: &$0) }) else { return cancelled() }
                queued = waiting
            }
            if chunks.isEmpty || chunks[chunks.count - 1].isLast { return end(.ok) }
            if queued > SnapshotStream.waitingBytesMax { waitForClient() } else { readMore() }
        }
    }

    private static let waitingBytesMax = 1 << 20

    private func waitForClient() {
        outlet.notifyWritable()
        let seconds = member.settings.snapshotTimeout / 1_000_000_000
        timeout = member.loop.schedule(after: member.settings.snapshotTimeout) { [weak self] in
            guard let self, !isOver else { return }
            member.warn("closing snapshot stream because the client stopped reading", [("waited", "\(seconds)s")])
            end(GRPCStatus(.deadlineExceeded, "the snapshot was not read for \(seconds) s; request it again"))
        }
    }

    private func stopWaiting() {
        if let timeout { member.loop.cancel(timeout) }
        timeout = nil
    }

    func writable() {
        // Ignore spurious calls while the next chunks are already being read.
        guard timeout != nil else { return }
        stopWaiting()
        if !isOver { readMore() }
    }
    func halfClosed() {}

    func cancelled() {
        if !isOver, startedAt > 0 {
            member.families?.disk.backendSnapshotDurationSeconds.observe(nanoseconds: Linux.Clock.monotonic() - startedAt)
        }
        isOver = true
        stopWaiting()
        producer = nil
    }

    private func end(_ status: GRPCStatus) {
        guard !isOver else { return }
        cancelled()
        outlet.finish(status)
    }
}

/// Reads the chunks of a snapshot on the scan thread.
final class SnapshotProducer {
    struct Chunk: Sendable {
        var bytes: Bytes
        var remaining: Int
        var isLast: Bool
    }

    /// Holds the snapshot image. Safe: only the scan thread uses it, and other threads release it only after the stream has ended.
    private final class ImageHolder: @unchecked Sendable {
        var image: SnapshotFileStream?
    }

    private let box = ImageHolder()
    private let member: ReplicaServer
    private let scans: Worker

    init(_ member: ReplicaServer, _ scans: Worker) {
        self.member = member
        self.scans = scans
    }

    func chunks(_ count: Int, of bytes: Int, _ done: @escaping (Result<[Chunk], StoreError>) -> Void) {
        let store = member.store
        let box = box
        scans.run(member.loop, { SnapshotProducer.readChunks(store, box, count, bytes) }, done)
    }

    private static func readChunks(_ store: LMDBStore, _ box: ImageHolder, _ count: Int, _ bytes: Int) -> Result<[Chunk], StoreError> {
        do throws(StoreError) {
            if box.image == nil { box.image = try store.snapshot() }
        } catch { return .failure(error) }
        guard let image = box.image else { return .success([]) }
        return .success(readChunks(image, count, bytes))
    }

    /// Reads up to `count` chunks of the image. The trailing digest gets a chunk of its own.
    private static func readChunks(_ image: SnapshotFileStream, _ count: Int, _ bytes: Int) -> [Chunk] {
        var chunks: [Chunk] = []
        let digestBytes = image.fileBytes - image.imageBytes
        while chunks.count < count {
            let data = image.remainingBytes - digestBytes
            guard let chunk = image.next(data > 0 ? min(bytes, data) : digestBytes) else { break }
            chunks.append(
                Chunk(bytes: chunk, remaining: max(0, image.remainingBytes - digestBytes), isLast: image.remainingBytes == 0))
        }
        return chunks
    }
}
