// Reads a large store on a separate thread while the caller processes what was read before. At most two chunks exist at a time: the one
// being processed, and the next one.

import Linux
import MVCC
import Primitives

import struct Synchronization.Atomic

final class ReadAhead<Reader: PieceReader>: Sendable {
    private let pieces = BlockingQueue<Reader.Piece>()
    private let isOver = Atomic<Bool>(false)

    /// The longest wait, in nanoseconds, between two calls of `waiting`.
    private static var patience: UInt64 { 5_000_000 }

    func run(_ reader: Reader, _ store: LMDBStore, waiting: () -> Void, _ take: (Reader.Piece) -> Bool) {
        let thread = BackgroundThread(name: "read-ahead") { [self] in
            make(reader, store.view())
            pieces.close()
        }
        var goesOn = true
        while goesOn, let some = pieces.takeAll(atMost: Self.patience) {
            if some.isEmpty { waiting() }
            for piece in some where goesOn { goesOn = take(piece) }
        }
        isOver.store(true, ordering: .relaxed)
        // The thread may be blocked until the last chunk is taken.
        _ = pieces.takeWaiting()
        thread.join()
    }

    private func make(_ reader: Reader, _ view: any StoreView) {
        var reader = reader
        while !isOver.load(ordering: .relaxed), let piece = reader.next(view) {
            pieces.waitUntilDone()
            pieces.push(piece)
        }
    }
}

extension LMDBStore {
    /// Reading less than this takes some milliseconds, and is not worth a thread.
    private static let smallBytes = 16 << 20

    package func read<Reader: PieceReader>(_ reader: Reader, waiting: () -> Void, _ take: (Reader.Piece) -> Bool) {
        if usedBytes > LMDBStore.smallBytes { return ReadAhead<Reader>().run(reader, self, waiting: waiting, take) }
        var reader = reader
        let view = view()
        while let piece = reader.next(view), take(piece) {}
    }
}
