// Produces the chunks of a large response in order. The main thread only locates the pairs in the index. Reading them from the store is the
// dominant cost and may block on the disk, so reader threads (`LongReads`) do it a few chunks ahead.
//
//     main thread        find 1 | find 2 | find 3, take 1 | find 4, take 2 | ...
//     "ranges"                read 1   read 3           read 5
//     "ranges"                         read 2           read 4

import GRPC
import MVCC
import Primitives
import Replica
import StateMachine

package final class ChunkReader {
    package let cursor: ResponseCursor
    // Unowned: it owns the read that owns this reader.
    private unowned let longReads: LongReads
    private weak var owner: (any LongRead)?
    private let aheadMax: Int
    /// Prefetched chunks. A reader thread may still be filling some of them.
    private var prefetched = Deque<Chunk>()
    /// The buffer of a sent chunk, kept for reuse.
    private var spare: Bytes = []
    private var isAwaited = false

    // Sendable: the reader thread owns it until `isRead` is set, and then the main thread.
    private final class Chunk: @unchecked Sendable {
        var bytes: Bytes = []
        var isRead = false
    }

    /// Compaction preserves the response's revision until `owner` releases this object.
    package init(_ longReads: LongReads, _ rest: ResponseCursor, for owner: any LongRead, aheadMax: Int = 3) {
        self.longReads = longReads
        self.cursor = rest
        self.owner = owner
        self.aheadMax = aheadMax
    }

    /// Whether the last chunk was taken.
    package var isFinished: Bool { prefetched.isEmpty && cursor.isFinished }

    /// The revision is pinned, so it is only lost with the whole store. The error must not suggest that a write had no effect.
    private static func status(_ error: KeyValueError) -> GRPCStatus {
        guard case .compacted = error else { return GRPCStatus(error) }
        return GRPCStatus(.unavailable, "covey: this member restored a snapshot while sending the response")
    }

    /// Runs one step of computing the response's size. Returns true when `cursor.bytesLeft` is known.
    package func measure() throws(GRPCStatus) -> Bool {
        do throws(KeyValueError) { return try cursor.measure(longReads.member.state.kv) } catch { throw Self.status(error) }
    }

    /// Returns the next chunk, which may be empty. Returns nil if it is still being read; the owner is resumed when it is ready.
    func takeChunk() -> Bytes? {
        guard prefetched.first?.isRead == true else {
            isAwaited = true
            return nil
        }
        var bytes: Bytes = []
        swap(&bytes, &prefetched.removeFirst().bytes)
        cursor.recordSent(bytes.count)
        return bytes
    }

    /// Returns the result of `takeChunk`, and starts prefetching further chunks.
    package func next(weightMax: Int) throws(GRPCStatus) -> Bytes? {
        let chunk = takeChunk()
        try readAhead(weightMax: weightMax)
        return chunk
    }

    /// Starts reading chunks until `aheadMax` are prefetched. `weightMax`: see `RangeOptions.weight`.
    func readAhead(weightMax: Int, keysMax: Int = .max) throws(GRPCStatus) {
        while prefetched.count < aheadMax, !cursor.isFinished {
            let pairs: KeyValueReadBatch
            do throws(KeyValueError) { pairs = try cursor.find(longReads.member.state.kv, weightMax: weightMax, keysMax: keysMax) } catch {
                throw Self.status(error)
            }
            let (store, chunk) = (longReads.member.store, Chunk())
            swap(&chunk.bytes, &spare)
            prefetched.append(chunk)
            longReads.read(cursor, { pairs.read(store.viewAfterGrowth(), into: &chunk.bytes) }) { [weak self] in
                chunk.isRead = true
                if let self, isAwaited { resumeWhenRead() }
            }
        }
    }

    /// Resumes the owner as soon as the next chunk is available.
    func resumeWhenRead() {
        isAwaited = prefetched.first?.isRead != true
        if !isAwaited, let owner { longReads.resume(owner) }
    }

    /// Recycles a sent chunk's buffer for a later read.
    func reuse(_ bytes: inout Bytes) {
        swap(&spare, &bytes)
        spare.removeAll(keepingCapacity: true)
    }
}
