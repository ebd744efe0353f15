// Copies a member's store to the local disk before any of it is sent. This is quick, so the member need not keep old pages for a
// slow target. The copy is also read, because the backup is named after its content.

import BackupModel
import CoveyClient
import Crypto
import Formats
import Glibc
import Linux
import Primitives
import Protobuf

package struct StagedSnapshot: Sendable {
    package var path: String
    package var file: BackupManifest.Stored
    package var facts: SnapshotFacts
    /// The copy contains everything that had happened by then.
    package var taken: Moment

    package init(path: String, file: BackupManifest.Stored, facts: SnapshotFacts, taken: Moment) {
        self.path = path
        self.file = file
        self.facts = facts
        self.taken = taken
    }

    /// `rateBytesMax`: the most bytes a second, so that the member's clients do not notice the copy.
    package static func take(
        _ client: Client, _ endpoint: String, to path: String, rateBytesMax: Int64, leavesFree bytesFree: Int64
    ) async throws(ArchiveError) -> StagedSnapshot {
        let file = try DigestedFile(path)
        var pace = Pace(bytesPerSecond: rateBytesMax)
        var check = ImageCheck()
        var taken: Moment?
        let stream = client.maintenance.snapshot(SnapshotRequest(), CallOptions(endpoint: endpoint))
        while true {
            let piece: SnapshotResponse?
            do throws(ClientError) { piece = try await stream.next() } catch {
                throw .cluster("the snapshot of \(endpoint) broke off: \(error)")
            }
            guard let piece else { break }
            if taken == nil {
                taken = Moment(nanoseconds: Int64(Clock.wall()))
                // Space for the copy and for a member that is started on it, because the cluster's own data may be on the same
                // disk.
                try room(for: 2 * Int64(clamping: piece.remainingBytes) + bytesFree, at: path)
            }
            try file.append(piece.blob)
            check.update(piece.blob)
            await pace.wait(after: piece.blob.count)
        }
        if let damage = check.damage() { throw .cluster("the snapshot of \(endpoint) \(damage)") }
        let stored = try file.finish()
        let facts = try DatabaseFile(path).facts()
        return StagedSnapshot(path: path, file: stored, facts: facts, taken: taken ?? Moment(nanoseconds: Int64(Clock.wall())))
    }

    private static func room(for bytes: Int64, at path: String) throws(ArchiveError) {
        let folder = path.lastIndex(of: "/").map { String(path[..<$0]) } ?? "."
        guard let free = DiskSpace.freeBytes(folder), Int64(clamping: free) < bytes else { return }
        throw .disk(SystemError("keep a copy of the store and start a member on it (\(bytes >> 20) MiB) in", folder, code: ENOSPC))
    }
}

/// Checks the digest at the end of a snapshot while it passes. For that it always holds back the last bytes.
private struct ImageCheck {
    private let digest = SHA256Digest()
    private var tail: [UInt8] = []
    private var count = 0

    mutating func update(_ piece: [UInt8]) {
        let all = tail + piece
        let ready = max(0, all.count - 32)
        digest.update(all.rawSpan.extracting(0..<ready))
        tail = Array(all[ready...])
        count += piece.count
    }

    func damage() -> String? {
        guard SnapshotFile.layout(fileBytes: count).hasDigest else { return "was cut off at \(count) bytes" }
        return digest.finish() == tail ? nil : "was damaged on its way: its digest does not match"
    }
}

/// Limits a stream to a number of bytes per second. It pauses only when the pause is long enough to be worthwhile, not after each
/// piece.
package struct Pace: Sendable {
    private let bytesPerSecond: Double
    private var start: UInt64 = 0
    private var bytes: Double = 0

    package init(bytesPerSecond: Int64) { self.bytesPerSecond = Double(max(1, bytesPerSecond)) }

    /// How many nanoseconds to wait after these bytes. Time that was not used is not made up for.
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

    /// For threads that may block.
    package mutating func block(after count: Int) {
        let pause = due(after: count)
        if pause > 0 { usleep(UInt32(clamping: pause / 1000)) }
    }
}
