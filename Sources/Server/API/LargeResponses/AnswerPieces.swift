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

package final class AnswerPieces {
    package let rest: AnswerRest
    private unowned let longReads: LongReads
    private weak var owner: (any LongRead)?
    private let aheadMax: Int
    /// Prefetched chunks. Some may still be in the hands of a reader thread.
    private var ahead = Deque<Piece>()
    /// The buffer of a sent chunk, kept for reuse.
    private var spare: Bytes = []
    private var isAwaited = false

    private final class Piece: @unchecked Sendable {
        // Owned by the reader thread until `isRead` is set, then by the main thread.
        var bytes: Bytes = []
        var isRead = false
    }

    /// Compaction preserves the response's revision until `owner` releases this object.
    package init(_ longReads: LongReads, _ rest: AnswerRest, for owner: any LongRead, aheadMax: Int = 3) {
        self.longReads = longReads
        self.rest = rest
        self.owner = owner
        self.aheadMax = aheadMax
    }

    /// Whether the last chunk was taken.
    package var isFinished: Bool { ahead.isEmpty && rest.isFinished }

    /// Measures another part. True when `rest.bytesLeft` is known.
    package func measure() throws(GRPCStatus) -> Bool {
        do throws(KeyValueError) { return try rest.measure(longReads.member.state.kv) } catch { throw GRPCStatus(error) }
    }

    /// Nil while the next chunk is being read; the owner is resumed when it is there. A chunk may be empty.
    func take() -> Bytes? {
        guard ahead.first?.isRead == true else {
            isAwaited = true
            return nil
        }
        var bytes: Bytes = []
        swap(&bytes, &ahead.removeFirst().bytes)
        rest.sent(bytes.count)
        return bytes
    }

    /// `take`, and then `readAhead`.
    package func next(weightMax: Int) throws(GRPCStatus) -> Bytes? {
        let piece = take()
        try readAhead(weightMax: weightMax)
        return piece
    }

    /// Starts reading chunks until `aheadMax` are prefetched. `weightMax`: see `RangeOptions.weight`.
    func readAhead(weightMax: Int, keysMax: Int = .max) throws(GRPCStatus) {
        while ahead.count < aheadMax, !rest.isFinished {
            let pairs: FoundPairs
            do throws(KeyValueError) { pairs = try rest.find(longReads.member.state.kv, weightMax: weightMax, keysMax: keysMax) } catch {
                throw GRPCStatus(error)
            }
            let (store, piece) = (longReads.member.store, Piece())
            swap(&piece.bytes, &spare)
            ahead.append(piece)
            longReads.read(rest, { pairs.read(store.patientView(), into: &piece.bytes) }) { [weak self] in
                piece.isRead = true
                if let self, isAwaited { resumeWhenRead() }
            }
        }
    }

    /// Resumes the owner as soon as the next chunk is available.
    func resumeWhenRead() {
        isAwaited = ahead.first?.isRead != true
        if !isAwaited, let owner { longReads.resume(owner) }
    }

    /// Recycles a sent chunk's buffer for a later read.
    func reuse(_ bytes: inout Bytes) {
        swap(&spare, &bytes)
        spare.removeAll(keepingCapacity: true)
    }
}
