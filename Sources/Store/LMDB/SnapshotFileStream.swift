// Writes the store as an etcd snapshot file while it is being sent: a bbolt image and its SHA-256.
//
//   let image = try store.snapshot()               counts the pages: one pass over the store
//   while let chunk = image.next(32 << 10) { ... } the second pass, in chunks
//
// Both passes use one read transaction, so they see the same data despite concurrent commits. They block no writer, but LMDB cannot reuse
// pages freed in the meantime. Memory use is one page per tree level, plus the chunk. Reading may wait for the disk, so do not use this on
// a network thread. Use it from one thread, and release it when done.

import Digest
import Formats
import MVCC
import Primitives

package final class SnapshotFileStream {
    private let environment: LMDBEnvironment
    private let reader: ReadTransaction
    private var writer: BoltImageWriter
    private let hash = SHA256Digest()
    private var table: StoreTable?
    private var walk: TableScan?
    private var finished = false
    private var sent = 0
    /// How many bytes of the writer's output were already returned.
    private var taken = 0

    package let imageBytes: Int
    package let trees: [BoltBucketPageRange]
    /// The size of the file including the digest.
    package var fileBytes: Int { imageBytes + (hashes ? SHA256Digest.digestBytes : 0) }
    package var remainingBytes: Int { fileBytes - sent }

    private let hashes: Bool

    init(_ environment: LMDBEnvironment, hashes: Bool) throws(StoreError) {
        self.environment = environment
        self.hashes = hashes
        reader = try environment.acquireReader()
        var plan = BoltLayoutPlanner()
        reader.expansion = .zeroedValue
        for table in StoreTable.allCases {
            plan.open(table.bucketName)
            let walk = TableScan(reader, table, from: [])
            while walk.next({ key, value in
                plan.add(keyBytes: key.byteCount, valueBytes: value.byteCount)
                return true
            }) {}
            walk.finish()
        }
        reader.expansion = .original
        let layout = plan.finish()
        imageBytes = layout.imageBytes
        trees = layout.trees
        writer = BoltImageWriter(layout)
        if hashes { hash.update(writer.output.rawSpan) }
        open(StoreTable.allCases.first)
    }

    deinit {
        walk?.finish()
        environment.release(reader)
    }

    /// A view of the same data as the snapshot, for lookups. Release it before this object.
    package var view: any StoreView { LMDBView(environment, lent: reader) }

    /// Returns the next chunk of the snapshot file, of 1 to `bytesMax` bytes; nil at the end.
    package func next(_ bytesMax: Int) -> Bytes? {
        invariant(bytesMax > 0, "the chunk size is positive")
        if writer.output.count - taken < bytesMax, taken > 0 {
            writer.output.removeFirst(taken)
            taken = 0
        }
        while writer.output.count - taken < bytesMax, !finished { step(bytesMax) }
        guard writer.output.count > taken else { return nil }
        let chunk = Bytes(writer.output[taken..<min(taken + bytesMax, writer.output.count)])
        taken += chunk.count
        sent += chunk.count
        return chunk
    }

    /// Produces more of the image and adds it to the SHA-256. After the last page, appends the digest.
    private func step(_ bytesMax: Int) {
        let before = writer.output.count
        advance(bytesMax)
        if hashes { hash.update(writer.output.rawSpan.extracting(before..<writer.output.count)) }
        guard finished, hashes else { return }
        let digest = hash.finish()
        writer.output += digest
        invariant(sent + writer.output.count - taken == fileBytes, "the snapshot is as long as was counted")
    }

    /// Writes pairs until the output has grown by `bytesMax`, or the current table ends.
    private func advance(_ bytesMax: Int) {
        guard let table else {
            writer.finish()
            finished = true
            return
        }
        let enough = writer.output.count + bytesMax
        while writer.output.count < enough {
            guard
                let more = walk?.next({ key, value in
                    writer.add(key, value)
                    return true
                }), more
            else { return open(table.next) }
        }
    }

    private func open(_ next: StoreTable?) {
        walk?.finish()
        walk = nil
        table = next
        guard let next else { return }
        writer.open(next.bucketName)
        walk = TableScan(reader, next, from: [])
    }
}

extension StoreTable {
    fileprivate var next: StoreTable? { StoreTable(rawValue: rawValue + 1) }
}
