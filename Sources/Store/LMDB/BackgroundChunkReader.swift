// Reads a large store on a separate thread while the caller processes what was read before. At most two chunks exist at a time: the one
// being processed, and the next one.

import Linux
import MVCC
import Primitives

import struct Synchronization.Atomic

final class BackgroundChunkReader<Reader: StoreChunkReader>: Sendable {
    private let chunks = BlockingQueue<Reader.Chunk>()
    private let isOver = Atomic<Bool>(false)

    func run(_ reader: Reader, _ store: LMDBStore, _ take: (Reader.Chunk) -> Bool) {
        let thread = BackgroundThread(name: "read-ahead") { [self] in
            produceChunks(reader, store.view())
            chunks.close()
        }
        var shouldContinue = true
        while shouldContinue, let some = chunks.takeAll() {
            for chunk in some where shouldContinue { shouldContinue = take(chunk) }
        }
        isOver.store(true, ordering: .relaxed)
        // Drain the queue first: the reading thread may be blocked until its last chunk is taken.
        _ = chunks.takePending()
        thread.join()
    }

    private func produceChunks(_ reader: Reader, _ view: any StoreView) {
        var reader = reader
        while !isOver.load(ordering: .relaxed), let chunk = reader.next(view) {
            chunks.waitUntilDone()
            chunks.push(chunk)
        }
    }
}

extension LMDBStore {
    /// A store up to this size is read on the calling thread, because that takes only milliseconds.
    private static let smallBytes = 16 << 20

    package func read<Reader: StoreChunkReader>(_ reader: Reader, _ take: (Reader.Chunk) -> Bool) {
        if usedBytes > LMDBStore.smallBytes { return BackgroundChunkReader<Reader>().run(reader, self, take) }
        var reader = reader
        let view = view()
        while let chunk = reader.next(view), take(chunk) {}
    }
}
