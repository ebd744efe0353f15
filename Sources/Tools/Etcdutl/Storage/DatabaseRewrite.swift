// Rewrites an etcd member's database without its free pages, optionally with a different storage version. The new file atomically replaces
// the old one, which the caller must have locked.

import EtcdToolSupport
import Formats
import Linux
import MVCC
import Primitives

enum DatabaseRewrite {
    /// What to do with the storage version in the table `meta`.
    enum StorageVersionChange {
        case unchanged
        /// Sets the storage version. Nil removes it, as etcd before 3.6 expects.
        case changed(to: String?)
    }

    private static let versionKey = Bytes("storageVersion".utf8)

    static func run(_ file: BoltFile, _ version: StorageVersionChange = .unchanged) throws(ToolError) {
        do {
            let image = try file.image()
            try image.check()
            let buckets = try image.buckets().map { (String(decoding: $0.name, as: UTF8.self), $0.bucket) }
            var plan = BoltLayoutPlanner(pageBytes: image.meta.pageBytes)
            for (name, bucket) in buckets {
                plan.open(name)
                try forEach(image, name, bucket, version) { plan.add(keyBytes: $0.byteCount, valueBytes: $1.byteCount) }
            }
            var writer = BoltImageWriter(plan.finish(), transaction: image.meta.transaction + 1)
            var target = try AtomicFileWriter(file.path, temporaryPath: file.path + ".defrag")
            for (name, bucket) in buckets {
                writer.open(name)
                var failure: SystemError?
                try forEach(image, name, bucket, version) { key, value in
                    guard failure == nil else { return }
                    writer.add(key, value)
                    guard writer.output.count >= 1 << 20 else { return }
                    do throws(SystemError) { try target.append(writer.output) } catch { failure = error }
                    writer.output.removeAll(keepingCapacity: true)
                }
                if let failure { throw failure }
            }
            writer.finish()
            try target.append(writer.output)
            try target.finish()
        } catch let error as SystemError {
            throw ToolError(.error, GoFileErrors.describe(error))
        } catch { throw ToolError(.error, "\(file.path): \(error)") }
    }

    /// Visits the pairs of a bucket in key order, applying the change of storage version if it is the `meta` bucket.
    private static func forEach(
        _ image: BoltImage, _ name: String, _ bucket: BoltBucket, _ version: StorageVersionChange, _ body: (RawSpan, RawSpan) -> Void
    ) throws(BoltDamage) {
        guard case .changed(let new) = version, name == StoreTable.meta.bucketName else {
            return try image.forEach(bucket) { key, value in body(key, value) }
        }
        var rest = new.map { Bytes($0.utf8) }
        func addVersion() {
            if let value = rest { body(versionKey.rawSpan, value.rawSpan) }
            rest = nil
        }
        try image.forEach(bucket) { key, value in
            let order = key.compare(versionKey.rawSpan)
            if order >= 0 { addVersion() }
            if order != 0 { body(key, value) }
        }
        addVersion()
    }
}
