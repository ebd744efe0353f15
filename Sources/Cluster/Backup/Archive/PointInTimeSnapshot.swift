// Applies later changes to a snapshot file, producing the snapshot that a member would have returned at the later revision. Every tool that
// restores snapshots accepts it, and its HashKV equals that of a member which is compacted at the same revision.
//
// A database is written in file order with its size in front. The input is therefore read twice, in the memory of a few pages.

import BackupModel
import Crypto
import Digest
import Formats
import Linux
import MVCC
import Primitives
import Protobuf

enum PointInTimeSnapshot {
    private typealias Pair = (_ key: RawSpan, _ value: RawSpan) throws(ArchiveError) -> Void
    private static let scheduledCompaction = Array("scheduledCompactRev".utf8)

    static func write(_ base: DatabaseFile, _ changes: ReplayedChanges, to output: RestoreOutput, _ progress: BackupArchive.Progress)
        throws(ArchiveError)
    {
        var plan = BoltLayoutPlanner()
        try visit(base, changes, open: { plan.open($0) }) { key, value in plan.add(keyBytes: key.byteCount, valueBytes: value.byteCount) }
        var writer = BoltImageWriter(plan.finish())
        let file = try HashingFileWriter(output)
        let digest = SHA256Digest()
        var written = 0
        func flush(atLeast count: Int) throws(ArchiveError) {
            guard writer.output.count >= count else { return }
            digest.update(writer.output)
            try file.append(writer.output)
            written += writer.output.count
            try progress("applying \(changes.count) later changes: \(written >> 20) MiB written")
            writer.output.removeAll(keepingCapacity: true)
        }
        try visit(base, changes, open: { writer.open($0) }) { (key, value) throws(ArchiveError) in
            writer.add(key, value)
            try flush(atLeast: 1 << 20)
        }
        writer.finish()
        try flush(atLeast: 0)
        try file.append(digest.finish())
        _ = try file.finish()
    }

    /// Visits all pairs of the new database in order.
    private static func visit(
        _ base: DatabaseFile, _ changes: ReplayedChanges, open: (String) -> Void, _ body: Pair
    ) throws(ArchiveError) {
        let image = try base.image()
        var buckets: [(name: String, bucket: BoltBucket?)] = []
        do throws(BoltDamage) { buckets = try image.buckets().map { (String(decoding: $0.name, as: UTF8.self), $0.bucket) } } catch {
            throw .database(path: base.path, error)
        }
        guard buckets.contains(where: { $0.name == "key" }) else {
            throw .database(path: base.path, BoltDamage("not an etcd database: the key bucket is missing"))
        }
        let state = changes.state.buckets
        for name in Set(state.keys).union([ClusterState.leases]).subtracting(buckets.map(\.name)) { buckets.append((name, nil)) }
        for (name, bucket) in buckets.sorted(by: { $0.name.utf8.lexicographicallyPrecedes($1.name.utf8) }) {
            open(name)
            var added = state[name] ?? [:]
            if name == ClusterState.leases { added.merge(changes.referencedLeases) { recorded, _ in recorded } }
            // The member completes the compaction when it starts.
            let compaction = name == "meta" ? changes.history.compactRevision : nil
            if let compaction { added[scheduledCompaction] = RevisionKey.encode(Revision(main: compaction, sub: 0)) }
            func isReplaced(_ key: RawSpan, _ value: RawSpan) -> Bool {
                name == "key" ? changes.history.supersedes(value) : compaction != nil && [UInt8](key) == scheduledCompaction
            }
            let sorted = added.sorted { $0.key.lexicographicallyPrecedes($1.key) }
            try merge(image, state[name] == nil ? bucket : nil, without: isReplaced, sorted, base.path, body)
            if name == "key" { try changes.history.pairs.forEach(body) }
        }
    }

    /// Visits the pairs of a bucket together with the added ones. If both have a key, the bucket's pair is used.
    private static func merge(
        _ image: BoltImage, _ bucket: BoltBucket?, without isReplaced: (_ key: RawSpan, _ value: RawSpan) -> Bool,
        _ added: [(key: [UInt8], value: [UInt8])], _ path: String, _ body: Pair
    ) throws(ArchiveError) {
        var next = 0
        // `image.forEach` can only throw `BoltDamage`, so an error from `body` is saved here.
        var failure: ArchiveError?
        func give(_ key: RawSpan, _ value: RawSpan) {
            if failure != nil { return }
            do throws(ArchiveError) { try body(key, value) } catch { failure = error }
        }
        if let bucket {
            do throws(BoltDamage) {
                try image.forEach(bucket) { (key, value) throws(BoltDamage) in
                    if isReplaced(key, value) { return }
                    while next < added.count {
                        let pair = added[next]
                        let order = pair.key.rawSpan.compare(key)
                        if order > 0 { break }
                        if order < 0 { give(pair.key.rawSpan, pair.value.rawSpan) }
                        next += 1
                    }
                    give(key, value)
                }
            } catch { throw .database(path: path, error) }
        }
        for pair in added[next...] { give(pair.key.rawSpan, pair.value.rawSpan) }
        if let failure { throw failure }
    }
}
