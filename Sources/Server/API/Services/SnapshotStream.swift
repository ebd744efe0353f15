// Maintenance.Snapshot streams the store as a file. Another thread builds the image chunk by chunk as the client takes it, so its
// size costs neither memory nor time on the main thread. During the transfer the store cannot reuse freed pages, and grows; a
// client that stops reading is therefore cut off.

import GRPC
import Linux
import Primitives
import Protobuf
import Replica
import StateMachine
import Transport

final class SnapshotStream: StreamHandler {
    private static let chunkBytes = 32 * 1024
    private static let chunksAhead = 32

    private let member: Replica
    private let scans: Worker
    private let caller: Caller
    private let outlet: any StreamOutlet
    private var image: (any StoreImage)?
    private var sent = 0
    private var hasStarted = false
    private var startedAt: UInt64 = 0
    private var isOver = false
    /// Runs while the client's send queue is full. If it fires before the client reads more, the stream fails.
    private var timeout: TimerID?

    init(_ member: Replica, _ scans: Worker, _ caller: Caller, _ outlet: any StreamOutlet) {
        self.member = member
        self.scans = scans
        self.caller = caller
        self.outlet = outlet
    }

    func message(_ message: RawSpan) {
        guard !hasStarted else { return }
        hasStarted = true
        do throws(GRPCStatus) {
            _ = try member.state.requireAdmin(caller)
            try member.storeWriter.whenStored { [weak self] in
                self?.startedAt = Linux.Clock.monotonic()
                self?.readMore()
            }
        } catch { return end(error) }
        member.reportPeriodically("snapshot for a client in progress") { [weak self] in
            guard let self, !isOver else { return nil }
            return image.map { [("bytes", "\(self.sent)"), ("total-bytes", "\($0.byteCount)")] } ?? [("stage", "preparing")]
        }
    }

    private func readMore() {
        guard !isOver else { return }
        scans.run(
            member.loop, { [store = member.store, image, sent] in Result { try Self.read(image ?? store.image(digest: true), from: sent) } }
        ) {
            [weak self] result in
            do { try self?.send(result.get()) } catch { self?.end(GRPCStatus(.internal, "cannot read the store: \(error)")) }
        }
    }

    /// Reads the next chunks. The digest that follows the image gets a chunk of its own.
    private static func read(_ image: any StoreImage, from offset: Int) throws -> (image: any StoreImage, chunks: [Bytes]) {
        var (chunks, left) = ([Bytes](), image.byteCount - offset)
        while chunks.count < chunksAhead, let chunk = try image.next(left > 0 ? min(chunkBytes, left) : chunkBytes) {
            chunks.append(chunk)
            left -= chunk.count
        }
        return (image, chunks)
    }

    private func send(_ read: (image: any StoreImage, chunks: [Bytes])) {
        guard !isOver else { return }
        image = read.image
        var response = SnapshotResponse()
        // The storage version is empty in a 3.5 cluster, which has none.
        response.version = member.state.membership.version?.storageVersion.map { "\($0)" } ?? ""
        var queued = 0
        for chunk in read.chunks {
            sent += chunk.count
            (response.blob, response.remainingBytes) = (chunk, UInt64(max(0, read.image.byteCount - sent)))
            guard let waiting = outlet.send({ response.append(to: &$0) }) else { return cancelled() }
            queued = waiting
        }
        if read.chunks.count < Self.chunksAhead { return end(.ok) }
        if queued > Self.waitingBytesMax { waitForClient() } else { readMore() }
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
        image = nil
    }

    private func end(_ status: GRPCStatus) {
        guard !isOver else { return }
        cancelled()
        outlet.finish(status)
    }
}
