// The pieces of a large answer, in order, for whoever sends it. The member's thread only finds them in the index. To read pairs from the
// store costs more than all the rest, and may wait for the disk, so other threads do it (`LongReads`), a few pieces ahead.
//
//     member's thread    find 1 | find 2 | find 3, take 1 | find 4, take 2 | ...
//     "ranges"                read 1   read 3           read 5
//     "ranges"                         read 2           read 4

import GRPC
import MVCC
import Primitives
import StateMachine

final class AnswerPieces {
    let rest: AnswerRest
    private unowned let api: ClientAPI
    private weak var owner: (any LongRead)?
    private let aheadMax: Int
    /// Some of them are still being read.
    private var ahead = Deque<Piece>()
    /// The memory of a piece that was sent.
    private var spare: Bytes = []
    private var isAwaited = false

    private final class Piece: @unchecked Sendable {
        // Belongs to the thread that reads it until `isRead` is set, and then to the member's.
        var bytes: Bytes = []
        var isRead = false
    }

    /// Compactions keep the answer's revision until `owner` lets go of this.
    init(_ api: ClientAPI, _ rest: AnswerRest, for owner: any LongRead, aheadMax: Int = 3) {
        self.api = api
        self.rest = rest
        self.owner = owner
        self.aheadMax = aheadMax
    }

    /// Whether the last piece was taken.
    var isFinished: Bool { ahead.isEmpty && rest.isFinished }

    /// Measures another part. True when `rest.bytesLeft` is known.
    func measure() throws(GRPCStatus) -> Bool {
        do throws(KeyValueError) { return try rest.measure(api.state.kv) } catch { throw GRPCStatus(error) }
    }

    /// Nil while the next piece is being read; the owner is resumed when it is there. A piece may be empty.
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
    func next(weightMax: Int) throws(GRPCStatus) -> Bytes? {
        let piece = take()
        try readAhead(weightMax: weightMax)
        return piece
    }

    /// Has as many pieces read as there is room for. `weightMax`: see `RangeOptions.weight`.
    func readAhead(weightMax: Int, keysMax: Int = .max) throws(GRPCStatus) {
        while ahead.count < aheadMax, !rest.isFinished {
            let pairs: FoundPairs
            do throws(KeyValueError) { pairs = try rest.find(api.state.kv, weightMax: weightMax, keysMax: keysMax) } catch {
                throw GRPCStatus(error)
            }
            let (store, piece) = (api.member.store, Piece())
            swap(&piece.bytes, &spare)
            ahead.append(piece)
            api.longReads.read(rest, { pairs.read(store.patientView(), into: &piece.bytes) }) { [weak self] in
                piece.isRead = true
                if let self, isAwaited { resumeWhenRead() }
            }
        }
    }

    /// Gives the owner its turn as soon as `take` has something.
    func resumeWhenRead() {
        isAwaited = ahead.first?.isRead != true
        if !isAwaited, let owner { api.longReads.resume(owner) }
    }

    /// A later piece is read into the same memory.
    func reuse(_ bytes: inout Bytes) {
        swap(&spare, &bytes)
        spare.removeAll(keepingCapacity: true)
    }
}
