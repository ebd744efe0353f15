// verify: checks a snapshot file, or a Covey or etcd data directory, without a server. It prints a line for each intact part, and exits
// with code 1 at the first damage.

import Advice
import EtcdToolSupport
import Formats
import LMDB
import Linux
import MVCC
import Primitives
import StateMachine
import WAL

enum VerifyCommand {
    static func run(_ invocation: UtilInvocation) throws(ToolError) {
        let path = try invocation.singleArgument("verify requires exactly one argument: a snapshot file or a data directory")
        let console = invocation.console
        if try CoveyDataDirectory.exists(path) {
            try verifyCoveyDirectory(path, wal: invocation.path("wal-dir"), console)
        } else if try GoFileErrors.exists(EtcdDataDirectory.databasePath(path)) {
            try verifyEtcdDirectory(path, wal: invocation.path("wal-dir"), console)
        } else if try GoFileErrors.isDirectory(path) {
            throw ToolError(
                .error, "\(path) is not a data directory of Covey or etcd",
                advice: "Specify the directory that the server uses as --data-dir.")
        } else {
            try verifyFile(path, console)
        }
    }

    // MARK: a file

    private static func verifyFile(_ path: String, _ console: UtilConsole) throws(ToolError) {
        let file = try BoltFile(path)
        do throws(BoltDamage) {
            switch try file.digest() {
            case .good: console.line("\(path): the SHA-256 at its end is correct")
            case .absent: console.line("\(path): has no SHA-256 at its end; it is a database file or a truncated snapshot")
            case .bad(let expected, let found):
                throw BoltDamage(
                    "its SHA-256 is \(Hexadecimal.encode(found)), but the hash at its end is \(Hexadecimal.encode(expected))")
            }
        } catch { throw ToolError(.error, "\(path): \(error)") }
        try verifyImage(file, console)
    }

    private static func verifyImage(_ file: BoltFile, _ console: UtilConsole) throws(ToolError) {
        do throws(BoltDamage) {
            let image = try file.image()
            try image.check()
            var facts = BoltImageMetadata()
            var records = 0
            var keyRecords = 0
            var check = StoreRecordValidator()
            for table in StoreTable.allCases {
                guard let bucket = try image.bucket(table.bucketName) else {
                    throw BoltDamage("it has no bucket \(table.bucketName), so it is not an etcd database")
                }
                try image.forEach(bucket) { key, value throws(BoltDamage) in
                    if let wrong = check.problem(table, key, value) { throw BoltDamage(wrong) }
                    facts.collect(table, key, value)
                    records += 1
                    if table == .key { keyRecords += 1 }
                }
            }
            console.line(
                "\(file.path): \(image.meta.highWater) pages of \(image.meta.pageBytes) bytes are valid; "
                    + "\(records) records, \(keyRecords) of them revisions, the newest is \(facts.revision)")
        } catch { throw ToolError(.error, "\(file.path): \(error)") }
    }

    // MARK: directories

    private static func verifyCoveyDirectory(_ path: String, wal: String?, _ console: UtilConsole) throws(ToolError) {
        let directory = try CoveyDataDirectory(unexamined: path, wal: wal)
        let log = try directory.log()
        try verify(log, console)
        let findings = try directory.requireIntactStore()
        if findings.hasChecksums {
            console.line("\(directory.data.store): all checksums are correct")
        } else {
            console.line("\(directory.data.store): its records have no checksums yet; \(Remedy.finalize) adds them")
        }
        let store = try directory.store()
        let view = store.view()
        var records = 0
        var wrong: String?
        var check = StoreRecordValidator()
        for table in StoreTable.allCases {
            view.scan(table, from: [], to: nil) { key, value in
                wrong = check.problem(table, key, value)
                records += 1
                return wrong == nil
            }
            if let wrong { throw ToolError(.error, "\(store.path): \(wrong)") }
        }
        // Load the store as a starting server does: build the key index and decode every table.
        let state = try LogReplay.machine(store, log.identity)
        let applied = state.appliedIndex
        console.line(
            "\(store.path): \(records) records are valid; revision \(state.kv.currentRevision), \(state.kv.keyCount) keys, "
                + "\(state.membership.members.count) members, entry \(applied)")
        state.kv.releaseView()
        try checkStoreMatchesLog(applied, log, store.path, [log.snap.imagePath(log.snapshotIndex), directory.data.receivedStore])
    }

    private static func verifyEtcdDirectory(_ path: String, wal: String?, _ console: UtilConsole) throws(ToolError) {
        let directory = try EtcdDataDirectory(path, wal: wal)
        try verify(directory.log, console)
        try verifyImage(directory.database, console)
        let membership = try directory.membership(at: directory.consistentIndex)
        console.line(
            "\(path): the database is at entry \(directory.consistentIndex) with \(membership.members.count) members")
    }

    private static func verify(_ log: ReadOnlyWAL, _ console: UtilConsole) throws(ToolError) {
        if let damage = log.broken.first { throw ToolError(.error, "\(damage)") }
        let (segments, records, isTorn) = try log.checkAll()
        console.line(
            "\(log.wal): \(segments) segments with \(records) records are valid: \(log.identity), term "
                + "\(log.state.term), committed \(log.state.commit), last entry \(log.lastIndex)")
        if isTorn { console.line("\(log.wal): the last write was cut off by a crash; the next start removes it") }
        if let snapshot = log.snapshot { console.line("\(log.snap.path)/\(snapshot.name): is valid") }
    }

    private static func checkStoreMatchesLog(
        _ applied: LogIndex, _ log: ReadOnlyWAL, _ store: String, _ received: [String]
    ) throws(ToolError) {
        guard applied <= log.lastIndex else {
            throw ToolError(
                .error, "\(store) has applied entry \(applied), but the log ends at \(log.lastIndex): part of the log is lost",
                advice: "Replace the member from a healthy one, or restore a backup.")
        }
        var isCovered = applied >= log.snapshotIndex
        for path in received where !isCovered { isCovered = try GoFileErrors.entryExists(path) }
        guard isCovered else {
            throw ToolError(
                .error,
                "\(store) is at entry \(applied), before the snapshot at \(log.snapshotIndex): "
                    + "it was replaced or rolled back", advice: "Replace the member from a healthy one, or restore a backup.")
        }
    }
}
