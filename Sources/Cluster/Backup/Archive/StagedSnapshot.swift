// Copies a member's store to the local disk before uploading it. This is quick, so the member need not pin old pages for a slow target. The
// copy is also scanned, because the backup is named after its revision.

import BackupModel
import CoveyClient
import Crypto
import Digest
import Formats
import Glibc
import Linux
import Primitives
import Protobuf

package struct StagedSnapshot: Sendable {
    package var path: String
    package var file: BackupManifest.StoredFile
    package var facts: SnapshotSummary
    /// The time of the copy. It contains every change made before this time.
    package var taken: BackupTimestamp
    var isClockUnconfirmed = false

    package init(path: String, file: BackupManifest.StoredFile, facts: SnapshotSummary, taken: BackupTimestamp) {
        self.path = path
        self.file = file
        self.facts = facts
        self.taken = taken
    }

    /// `rateBytesMax`: the rate limit in bytes per second, which protects the member's clients.
    package static func take(
        _ client: Client, _ endpoint: String, to path: String, rateBytesMax: Int64, leavesFree bytesFree: Int64,
        progress: (TransferProgress) -> Void
    ) async throws(ArchiveError) -> StagedSnapshot {
        let file = try HashingFileWriter(path)
        var limiter = ByteRateLimiter(bytesPerSecond: rateBytesMax)
        var check = SnapshotImageCheck()
        var taken: BackupTimestamp?
        var (bytes, reported) = (UInt64(0), Clock.monotonic())
        let stream = client.maintenance.snapshot(SnapshotRequest(), CallOptions(endpoint: endpoint))
        while true {
            let chunk: SnapshotResponse?
            do throws(ClientError) { chunk = try await stream.next() } catch {
                throw .failed("the snapshot of \(endpoint) was interrupted: \(error)")
            }
            guard let chunk else { break }
            if taken == nil {
                taken = BackupTimestamp(nanoseconds: Int64(Clock.wall()))
                // Require space for the copy and for a test restore, because the cluster's own data may be on the same disk.
                try requireFreeSpace(for: 2 * Int64(clamping: chunk.remainingBytes) + bytesFree, at: path)
            }
            try file.append(chunk.blob)
            check.update(chunk.blob)
            bytes += UInt64(chunk.blob.count)
            if case let now = Clock.monotonic(), now - reported > 10_000_000_000 {
                reported = now
                progress(TransferProgress(bytes, of: bytes &+ chunk.remainingBytes))
            }
            await limiter.wait(after: chunk.blob.count)
        }
        if let damage = check.damage() { throw .failed("the snapshot of \(endpoint) \(damage)") }
        let stored = try file.finish()
        let facts = try DatabaseFile(path).facts()
        return StagedSnapshot(path: path, file: stored, facts: facts, taken: taken ?? BackupTimestamp(nanoseconds: Int64(Clock.wall())))
    }

    private static func requireFreeSpace(for bytes: Int64, at path: String) throws(ArchiveError) {
        let directory = path.lastIndex(of: "/").map { String(path[..<$0]) } ?? "."
        guard let free = DiskSpace.freeBytes(directory), Int64(clamping: free) < bytes else { return }
        throw .disk(SystemError("reserve space for a snapshot and a test restore (\(bytes >> 20) MiB) in", directory, code: ENOSPC))
    }
}

/// Verifies a snapshot's trailing digest while it streams, by always holding back the last 32 bytes.
private struct SnapshotImageCheck {
    private let digest = SHA256Digest()
    private var tail: [UInt8] = []
    private var count = 0

    mutating func update(_ chunk: [UInt8]) {
        let all = tail + chunk
        let ready = max(0, all.count - 32)
        digest.update(all.rawSpan.extracting(0..<ready))
        tail = Array(all[ready...])
        count += chunk.count
    }

    func damage() -> String? {
        guard SnapshotFileLayout.layout(fileBytes: count).hasDigest else { return "was truncated at \(count) bytes" }
        return digest.finish() == tail ? nil : "was corrupted in transit: its digest does not match"
    }
}

/// Limits a stream to a number of bytes per second. Short pauses are accumulated, so it does not sleep after each chunk.
package struct ByteRateLimiter: Sendable {
    private let bytesPerSecond: Double
    private var start: UInt64 = 0
    private var bytes: Double = 0

    package init(bytesPerSecond: Int64) { self.bytesPerSecond = Double(max(1, bytesPerSecond)) }

    /// Nanoseconds to wait after these bytes. Idle time earns no burst credit.
    private mutating func due(after count: Int) -> UInt64 {
        let now = Clock.monotonic()
        if start == 0 || now > start + UInt64(bytes / bytesPerSecond * 1e9) + 1_000_000_000 { (start, bytes) = (now, 0) }
        bytes += Double(count)
        let due = start + UInt64(bytes / bytesPerSecond * 1e9)
        return due > now + 5_000_000 ? due - now : 0
    }

    package mutating func wait(after count: Int) async {
        let pause = due(after: count)
        // If the pause was cancelled, the next call throws.
        if pause > 0 { try? await Task.sleep(nanoseconds: pause) }
    }

    /// Sleeps as the rate limit requires. Use it only on threads that may block.
    package mutating func block(after count: Int) {
        let pause = due(after: count)
        if pause > 0 { usleep(UInt32(clamping: pause / 1000)) }
    }
}
