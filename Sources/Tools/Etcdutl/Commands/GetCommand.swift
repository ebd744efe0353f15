// get: reads keys from a snapshot file without a server, for example to recover one deleted key or everything under a prefix. It
// prints the same JSON as `etcdctl get`.

import EtcdToolSupport
import Formats
import JSON
import MVCC
import Primitives

enum GetCommand {
    static func run(_ invocation: UtilInvocation) throws(ToolError) {
        guard invocation.arguments.count == 2 else { throw .arguments("get needs a snapshot file and a key") }
        let style = try invocation.style()
        guard style.format == .simple || style.format == .json else { throw CommandOutput.unsupported(style.format) }
        let file = try BoltFile(invocation.arguments[0])
        let key = Bytes(invocation.arguments[1].utf8)
        let found: MatchingKeys
        do throws(BoltDamage) { found = try MatchingKeys(file.image(), key, isPrefix: invocation.values.bool("prefix")) } catch {
            throw ToolError(.error, "\(file.path): \(error)")
        }
        if style.format == .json { return invocation.console.console.out(found.json + [0x0a]) }
        for (key, pair) in found.sorted { invocation.console.console.out(key + [0x0a] + pair.value + [0x0a]) }
    }

    /// The latest value of each matching key in a snapshot. Records are read in revision order, so a key's last record wins.
    private struct MatchingKeys {
        typealias Pair = (value: Bytes, create: Int64, mod: Int64, version: Int64, lease: Int64)
        private var pairs: [Bytes: Pair] = [:]
        private var revision: Int64 = 1

        init(_ image: BoltImage, _ wanted: Bytes, isPrefix: Bool) throws(BoltDamage) {
            guard let bucket = try image.bucket(StoreTable.key.bucketName) else {
                throw BoltDamage("it has no key bucket, so it is not an etcd database")
            }
            try image.forEach(bucket) { name, stored throws(BoltDamage) in
                guard let (revision, isTombstone) = RevisionKey.decode(name), let parts = StoredKeyValue(stored) else {
                    throw BoltDamage("a key-value record cannot be decoded")
                }
                self.revision = max(self.revision, revision.main)
                let key = stored.extracting(parts.key)
                guard isPrefix ? key.starts(with: wanted) : key.elementsEqual(wanted.rawSpan), key.byteCount > 0 else { return }
                pairs[Bytes(key)] =
                    isTombstone
                    ? nil
                    : (Bytes(stored.extracting(parts.value)), parts.createRevision, parts.modRevision, parts.version, parts.lease)
            }
        }

        var sorted: [(Bytes, Pair)] { pairs.sorted { $0.key.lexicographicallyPrecedes($1.key) }.map { ($0.key, $0.value) } }

        var json: Bytes {
            var json = JSONWriter()
            json.beginObject()
            json.name("revision")
            json.number(revision)
            json.name("kvs")
            json.beginArray()
            for (key, pair) in sorted {
                json.beginObject()
                json.name("key")
                json.base64(key)
                json.name("create_revision")
                json.number(pair.create)
                json.name("mod_revision")
                json.number(pair.mod)
                json.name("version")
                json.number(pair.version)
                json.name("value")
                json.base64(pair.value)
                json.name("lease")
                json.number(pair.lease)
                json.endObject()
            }
            json.endArray()
            json.name("count")
            json.number(pairs.count)
            json.endObject()
            return json.bytes
        }
    }
}

extension RawSpan {
    fileprivate func starts(with prefix: Bytes) -> Bool {
        byteCount >= prefix.count && extracting(first: prefix.count).elementsEqual(prefix.rawSpan)
    }
}
