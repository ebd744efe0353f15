// Reads through a large store on a thread of its own, while the caller works on what was read before. There are two pieces at a time: one
// is being taken, and the other one is being made, or waits until the caller is done.

import Linux
import MVCC
import Primitives

import struct Synchronization.Atomic

final class ReadAhead<Reader: PieceReader>: Sendable {
    private let pieces = BlockingQueue<Reader.Piece>()
    private let isOver = Atomic<Bool>(false)

    /// How long the caller sleeps at a time.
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
        // The thread may wait until the last piece is done.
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
