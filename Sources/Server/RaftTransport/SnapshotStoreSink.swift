// Builds a store directly from an incoming snapshot image. The data is thus written once, instead of being written to a file, synced, read,
// and written again. This needs the locations of the buckets in advance (`BoltBucketPageRange`), which only Covey members send.

import Formats
import LMDB
import Linux
import MVCC
import Primitives
import StateMachine
import WAL

// Sendable: it is sent to the writing thread and used only there, one call after the other.
final class SnapshotStoreSink: SnapshotSink, @unchecked Sendable {
    private let directory: String
    private let format: DataFormat
    private var stream: BoltStreamReader
    private var load: StoreBulkLoader?
    private var check: StoreRecordValidator?

    init(_ directory: String, _ trees: [BoltBucketPageRange], format: DataFormat, checks: Bool) {
        check = checks ? StoreRecordValidator() : nil
        self.directory = directory
        self.format = format
        stream = BoltStreamReader(trees)
    }

    var result: ReceivedSnapshotDatabase { .store(directory: directory) }

    @discardableResult
    func write(_ bytes: Bytes) throws(PeerFailure) -> Int {
        try mappingErrors { () throws in
            let load = try self.load ?? StoreBulkLoader(directory, format: format)
            self.load = load
            var failure: StoreError?
            try stream.feed(bytes.rawSpan) { bucket, key, value throws(BoltDamage) in
                // Newer members may have additional buckets, which are ignored as in any image.
                guard failure == nil, let table = SnapshotStoreSink.tables[bucket] else { return }
                if let wrong = check?.problem(table, key, value) { throw BoltDamage(wrong) }
                do throws(StoreError) { try load.put(table, key, value, append: table == .key) } catch { failure = error }
            }
            if let failure { throw failure }
        }
        return bytes.count
    }

    func finish() throws(PeerFailure) {
        try mappingErrors { () throws in
            try stream.finish()
            for table in [StoreTable.key, .meta] where !stream.buckets.contains(table.bucketName) {
                throw BoltDamage("it has no bucket \(table.bucketName)")
            }
            try load?.finish()
        }
    }

    /// An unfinished bulk load removes its own files when released. The files of a finished one must be removed here.
    func remove() {
        load = nil
        bestEffort { try FileSystem.removeFlatDirectory(directory) }
    }

    private func mappingErrors(_ body: () throws -> Void) throws(PeerFailure) {
        do { try body() } catch { throw PeerFailure(description: "\(error)") }
    }

    private static let tables: [String: StoreTable] = [String: StoreTable](
        uniqueKeysWithValues: StoreTable.allCases.map { ($0.bucketName, $0) })
}
