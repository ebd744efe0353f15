// snapshot status: validates every page of a snapshot file, and prints its hash, revision, key count and size. For etcd 3.6 and later it
// counts existing keys instead of all records, and also prints the storage version.

import Compatibility
import EtcdToolSupport
import Formats
import JSON
import MVCC
import Primitives

enum SnapshotStatusCommand {
    static func run(_ invocation: UtilInvocation) throws(ToolError) {
        let path = try invocation.singleArgument("snapshot status requires exactly one argument")
        var style = try invocation.style()
        let file = try BoltFile(path, call: "stat")
        let status: SnapshotStatus
        let digest: BoltFile.Digest
        var leased = invocation.values.option("leased-keys") != nil && invocation.values.bool("leased-keys") ? LeasedKeys() : nil
        do throws(BoltDamage) {
            let image = try file.image()
            if invocation.release.version == nil { style.conventions = .of(try level(of: image)) }
            status = try read(image, countsKeys: style.conventions.showsStorage, &leased)
            digest = try file.digest()
        } catch {
            throw ToolError(.error, "invalid database", advice: "\(path): \(error)")
        }
        invocation.console.console.out(try CommandOutput.snapshotStatus(status).rendered(style))
        if let leased { invocation.console.line(leased.countsByPrefix.text()) }
        guard case .bad(let expected, let found) = digest else { return }
        let damage =
            "\(path): the data does not match the SHA-256 at the end of the file: "
            + "expected \(Hexadecimal.encode(expected)), got \(Hexadecimal.encode(found))"
        // etcdutl does not check the digest, so under that name only warn, to keep existing scripts working.
        guard !invocation.console.isEtcdutl else { return invocation.console.warn(damage) }
        throw ToolError(.error, damage, advice: "The file was changed after it was saved. Use another copy or backup.")
    }

    private static func level(of image: BoltImage) throws(BoltDamage) -> CompatibilityVersion {
        var facts = BoltImageMetadata()
        if let bucket = try image.bucket(StoreTable.meta.bucketName) {
            try image.forEach(bucket) { key, value in facts.collect(.meta, key, value) }
        }
        return EmulatedRelease.version(of: [facts.storageVersion ?? ""])
    }

    /// Computes the snapshot's status. With `countsKeys` it counts distinct existing keys, which requires holding all of them in memory.
    private static func read(_ image: BoltImage, countsKeys: Bool, _ leased: inout LeasedKeys?) throws(BoltDamage) -> SnapshotStatus {
        var keys: Set<Bytes> = []
        var status = try SnapshotStatus(image) { (key, value) throws(BoltDamage) in
            leased?.collect(key, value)
            guard countsKeys else { return }
            guard let isTombstone = RevisionKey.decode(key)?.isTombstone, let pair = StoredKeyValue(value) else {
                throw BoltDamage("the key bucket has a record that is not a valid key-value pair")
            }
            let name = Bytes(value.extracting(pair.key))
            if isTombstone { keys.remove(name) } else { keys.insert(name) }
        }
        if countsKeys { status.totalKeys = keys.count }
        return status
    }
}
