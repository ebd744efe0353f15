// hashkv: computes the hash of the keys' history that members compare, from a file or directory, without a server.

import CLI
import EtcdToolSupport
import Formats
import JSON
import LMDB
import Linux
import MVCC
import Primitives

enum HashKVCommand {
    static func run(_ invocation: UtilInvocation) throws(ToolError) {
        let path = try invocation.singleArgument("hashkv command requires exactly one argument.")
        let style = try invocation.style()
        let revision = invocation.values.integer("rev")
        guard revision >= 0 else { throw .arguments("--rev must not be negative, got \(revision)") }
        let hash = try HashKVCommand.hash(path, revision)
        invocation.console.console.out(try rendered(hash, style))
    }

    static func hash(_ path: String, _ revision: Int64) throws(ToolError) -> StoreHash {
        if try CoveyDataDirectory.exists(path) {
            let directory = try CoveyDataDirectory(path)
            return try hash(try directory.store(), revision, path)
        }
        let database = EtcdDataDirectory.databasePath(path)
        let file = try BoltFile(GoFileErrors.exists(database) ? database : path, call: "stat")
        let store: BoltImageStore
        do throws(BoltDamage) { store = try BoltImageStore(try file.image()) } catch {
            throw ToolError(.error, "\(file.path): \(error)")
        }
        let hash = try hash(store, revision, file.path)
        if let damage = store.damage { throw ToolError(.error, "\(file.path): \(damage)") }
        return hash
    }

    private static func hash(_ store: any OrderedStore, _ revision: Int64, _ path: String) throws(ToolError) -> StoreHash {
        do {
            let keys = try KeyValueStore(store)
            defer { keys.releaseView() }
            return try keys.hash(revision)
        } catch let error as KeyValueError {
            throw ToolError(
                .error,
                error == .future
                    ? "mvcc: required revision is a future revision" : "mvcc: required revision has been compacted")
        } catch { throw ToolError(.error, "\(path): \(error)") }
    }

    private static func rendered(_ hash: StoreHash, _ style: OutputStyle) throws(ToolError) -> Bytes {
        let row = ["\(hash.hash)", "\(hash.revision)", "\(hash.compactRevision)"]
        switch style.format {
        case .simple: return Bytes((row.joined(separator: ", ") + "\n").utf8)
        case .table: return Bytes(style.conventions.table(["hash", "hash revision", "compact revision"], [row]).utf8)
        case .fields:
            let text = "\"Hash\" : \(row[0])\n\"Hash revision\" : \(row[1])\n\"Compact revision\" : \(row[2])\n"
            return Bytes(text.utf8)
        case .json:
            var json = JSONWriter()
            json.beginObject()
            json.name("hash")
            json.number(hash.hash)
            json.name("hashRevision")
            json.number(hash.revision)
            json.name("compactRevision")
            json.number(hash.compactRevision)
            json.endObject()
            return json.bytes + [0x0a]
        case .protobuf: throw CommandOutput.unsupported(.protobuf)
        }
    }
}
