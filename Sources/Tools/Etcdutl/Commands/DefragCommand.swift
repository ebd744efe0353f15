// defrag: rewrites a store or database without its free pages. The new file replaces the old one in one rename.

import CLI
import CLinux
import EtcdToolSupport
import Formats
import Glibc
import LMDB
import Linux
import MVCC
import Primitives
import WAL

enum DefragCommand {
    static func run(_ invocation: UtilInvocation) throws(ToolError) {
        let directory = invocation.values.text("data-dir")
        if try CoveyDataDirectory.exists(directory) {
            let source = try CoveyDataDirectory(directory)
            let file = source.data.store + "/data.mdb"
            try report(file, invocation.console) { () throws(ToolError) in try rewriteStore(source) }
        } else {
            let file = EtcdDataDirectory.databasePath(directory)
            guard try GoFileErrors.exists(file) else {
                throw ToolError(
                    .error, "\(directory) is not a data directory: there is no \(file)",
                    advice: "Specify the directory that the server uses as --data-dir.")
            }
            try report(file, invocation.console) { () throws(ToolError) in
                let database = try BoltFile(file)
                guard invocation.lock(database) else {
                    throw ToolError(
                        .error, "a running etcd is using \(file)", advice: "Stop that member, or use `etcdctl defrag`.")
                }
                try DatabaseRewrite.run(database)
            }
        }
    }

    private static func report(
        _ file: String, _ console: UtilConsole, _ body: () throws(ToolError) -> Void
    ) throws(ToolError) {
        let start = Clock.wall()
        let before = try size(file)
        console.info("defragmenting", [("path", file), ("current-db-size", shown(before))], json: [("current-db-size-bytes", "\(before)")])
        try body()
        let after = try size(file)
        let microseconds = (Clock.wall() - start) / 1000
        console.info(
            "finished defragmenting directory", [("path", file), ("current-db-size", shown(after))],
            json: [
                ("current-db-size-bytes-diff", "\(after - before)"), ("current-db-size-bytes", "\(after)"),
                ("took", "\(Double(microseconds) / 1e6)"),
            ])
    }

    private static func size(_ path: String) throws(ToolError) -> Int {
        do throws(SystemError) { return try FileSystem.size(path) } catch {
            throw ToolError(.error, GoFileErrors.describe(SystemError("stat", path, code: error.code)))
        }
    }

    private static func shown(_ bytes: Int) -> String { ByteSizeFormatter.format(UInt64(bytes)) }

    // MARK: Covey's store

    private static func rewriteStore(_ source: CoveyDataDirectory) throws(ToolError) {
        let new = source.data.store + ".defrag"
        try DataDirectoryBuilder.onDisk { () throws(SystemError) in try FileSystem.removeTree(new) }
        do {
            try StoreCopy.write(source.data.store, to: new, format: source.data.storeFormat())
        } catch { throw ToolError(.error, "\(error)") }
        try DataDirectoryBuilder.onDisk { () throws(SystemError) in
            try FileSystem.rename(new + "/data.mdb", to: source.data.store + "/data.mdb")
            try FileSystem.remove(source.data.store + "/lock.mdb")
            try FileSystem.syncDirectory(source.data.store)
            try FileSystem.removeTree(new)
        }
    }
}
