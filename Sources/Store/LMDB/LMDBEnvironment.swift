// Wraps one LMDB environment, with a database for each `StoreTable`. It opens and validates the files, pools read transactions, and grows
// the memory map.
//
// The map is virtual address space, so it is large from the start. If it is ever too small, it can be replaced only while no
// transaction uses it. Readers are therefore counted, and growth waits until the count is zero.

import CLMDB
import Formats
import Glibc
import Linux
import MVCC
import Primitives
import Zstandard

package struct StoreOptions: Sendable {
    /// The initial size of LMDB's memory map (virtual address space). It is doubled when necessary.
    package var mapBytes = 16 << 30
    /// The most operations in one LMDB transaction when several queued batches are committed together.
    package var operationsPerCommitMax = 10_000
    /// The same limit in bytes. Short commits release the backlog, and so the waiting writers, in small steps.
    package var bytesPerCommitMax = 8 << 20
    /// When the queued batches exceed this many bytes, `isBacklogged` is true.
    package var backlogBytesMax = 64 << 20
    /// A saved key index smaller than this is discarded after one start, because rebuilding it is as cheap as keeping it valid.
    package var keptIndexBytesMin = 32 << 20
    /// How many bytes a defragmentation copies in one step, between two regular commits.
    package var defragmentationSliceBytes = 4 << 20
    /// The handler that is notified when a read finds corrupt data.
    package var damage = DamageReporter()

    package init() {}
}

// Sendable: the environment's pointer and table handles never change; LMDB allows read transactions from any thread
// (MDB_NOTLS) and the one write transaction stays on the thread that began it; the rest is behind the mutex.
@safe final class LMDBEnvironment: @unchecked Sendable {
    static let formatKey = Bytes("covey.format".utf8)
    static let dataFile = "data.mdb"

    let path: String
    @safe let handle: OpaquePointer
    private(set) var tables: [MDB_dbi] = []
    let pageBytes: Int
    /// Whether the records have checksums.
    private(set) var hasChecksums: Bool
    let damage: DamageReporter

    /// State that only the writing thread uses.
    final class Writer {
        var format = DataFormat.newest
        /// As of the open write transaction, or the last one; nil if the store never had a compressed record.
        var savings: CompressionSavings?
        /// The data file, once a defragmentation has durably replaced it.
        var replacedFile: DiskFile?
        var advisor = PointReadAdvisor()
        lazy var compressor = ZstandardFrameCompressor()

        func addSavings(_ bytes: Int) {
            let before = savings ?? CompressionSavings()
            savings = CompressionSavings(bytes: max(0, before.bytes + bytes), peakBytes: before.peakBytes)
        }
    }

    let writer = Writer()

    private struct ReaderPool: ~Copyable {
        /// The transaction ID that each active reader sees.
        var transactionIDs: [Int] = []
        var idle: [ReadTransaction] = []
        var mapBytes: Int
    }
    private let readerPool: Mutex<ReaderPool>

    /// Opens or creates the environment in an existing directory. `format`: that of a new store. `fileName`: a data
    /// file to use instead of data.mdb, with its own lock file. `library`: the LMDB version to check; only tests override it.
    init(
        _ path: String, mapBytes: Int, creating: Bool, format: DataFormat = .newest, damage: DamageReporter = DamageReporter(),
        flags: UInt32 = 0,
        fileName: String? = nil, library: LMDBVersion = .loaded
    ) throws(StoreError) {
        guard library.isSupported else { throw .unsupportedLibrary(path: path, version: "\(library)") }
        self.path = path
        self.damage = damage
        (hasChecksums, writer.format) = (format >= .checksums, format)
        let file = path + "/" + (fileName ?? LMDBEnvironment.dataFile)
        let mapBytes = max(mapBytes, creating ? 0 : 2 * (try LMDBEnvironment.checkedSize(file)))
        var made: OpaquePointer?
        try check(unsafe mdb_env_create(&made), "create", path)
        guard let made = unsafe made else { throw .failed(call: "create", path: path, code: ENOMEM) }
        handle = unsafe made
        readerPool = Mutex(ReaderPool(mapBytes: mapBytes))
        var stat = MDB_stat()
        do throws(StoreError) {
            unsafe try check(mdb_env_set_maxdbs(made, MDB_dbi(StoreTable.allCases.count)), "configure", path)
            unsafe try check(mdb_env_set_maxreaders(made, 1024), "configure", path)
            unsafe try check(mdb_env_set_mapsize(made, mapBytes), "configure", path)
            let flags = flags | UInt32(MDB_NOTLS) | (fileName == nil ? 0 : UInt32(MDB_NOSUBDIR))
            let code = unsafe mdb_env_open(made, fileName == nil ? path : file, flags, 0o600)
            switch code {
            case MDB_INVALID: throw .foreign(path: file)
            case MDB_VERSION_MISMATCH: throw .foreign(path: file)
            case MDB_CORRUPTED: throw .damaged(path: file, what: "LMDB reports MDB_CORRUPTED")
            default: try check(code, "open", path)
            }
            try check(unsafe mdb_env_stat(made, &stat), "stat", path)
        } catch {
            unsafe mdb_env_close(made)
            throw error
        }
        // All fields are set from here on, so deinit closes the environment if something throws.
        pageBytes = Int(stat.ms_psize)
        if !creating { try checkLength(file) }
        tables = try openTables(creating: creating)
    }

    deinit {
        readerPool.withLock { gate in
            for reader in gate.idle { reader.abort() }
            gate.idle = []
        }
        unsafe mdb_env_close(handle)
        bestEffort { try writer.replacedFile?.freeGradually() }
    }

    /// The number of open read transactions.
    var openReads: Int { readerPool.withLock { $0.transactionIDs.count } }

    // MARK: Opening

    /// Throws if the data file is missing or empty. LMDB would treat an empty file as a new store and overwrite it.
    private static func checkedSize(_ file: String) throws(StoreError) -> Int {
        let status = try onFiles { () throws(SystemError) in
            try FileSystem.ifExists { () throws(SystemError) in try FileSystem.status(file) }
        }
        guard let status else { throw .missing(path: file) }
        if status.size == 0 { throw .damaged(path: file, what: "it is empty") }
        return Int(status.size)
    }

    /// Throws if the file is truncated. This uses `pread`, because reading a mapped page beyond the end of the file raises SIGBUS.
    private func checkLength(_ file: String) throws(StoreError) {
        let pages = try LMDBPageReader(file, bypassingCache: false)
        do throws(PageDamage) { _ = try pages.newestCompleteMetaPage() } catch { throw .damaged(path: file, what: "\(error)") }
    }

    private func openTables(creating: Bool) throws(StoreError) -> [MDB_dbi] {
        let txn = unsafe try begin(write: creating)
        do throws(StoreError) {
            if creating {
                unsafe try put(writer.format, txn)
            } else {
                unsafe try checkFormat(txn)
                writer.savings = unsafe try readSavings(txn)
            }
            var handles: [MDB_dbi] = []
            for table in StoreTable.allCases {
                var dbi: MDB_dbi = 0
                let code = unsafe mdb_dbi_open(txn, table.bucketName, creating ? UInt32(MDB_CREATE) : 0, &dbi)
                if code == MDB_NOTFOUND { throw .damaged(path: path, what: "table \(table.bucketName) is missing") }
                try check(code, "open table", path)
                handles.append(dbi)
            }
            unsafe try check(mdb_txn_commit(txn), "commit", path)
            return handles
        } catch {
            // A failed commit has already freed the transaction. All other errors happen before the commit.
            if case .failed(call: "commit", _, _) = error { throw error }
            unsafe mdb_txn_abort(txn)
            throw error
        }
    }

    func main(_ txn: OpaquePointer) throws(StoreError) -> MDB_dbi {
        var dbi: MDB_dbi = 0
        try check(unsafe mdb_dbi_open(txn, nil, 0, &dbi), "open", path)
        return dbi
    }

    private func put(_ format: DataFormat, _ txn: OpaquePointer) throws(StoreError) {
        let dbi = unsafe try main(txn)
        let code = unsafe withValue(LMDBEnvironment.formatKey.rawSpan) { key in
            unsafe withValue(Array("\(format.rawValue)".utf8).rawSpan) { value in
                unsafe mdb_put(txn, dbi, &key, &value, 0)
            }
        }
        try check(code, "write", path)
    }

    private func checkFormat(_ txn: OpaquePointer) throws(StoreError) {
        let dbi = unsafe try main(txn)
        var value = unsafe MDB_val()
        let code = unsafe withValue(LMDBEnvironment.formatKey.rawSpan) { key in
            unsafe mdb_get(txn, dbi, &key, &value)
        }
        if code == MDB_NOTFOUND { throw .foreign(path: path + "/" + LMDBEnvironment.dataFile) }
        try check(code, "read", path)
        let found = String(decoding: Bytes(unsafe span(value)), as: UTF8.self)
        guard let format = Int(found).flatMap(DataFormat.init) else { throw .newerFormat(path: path, found: found) }
        (hasChecksums, writer.format) = (format >= .checksums, format)
    }

    // MARK: Transactions

    func begin(write: Bool) throws(StoreError) -> OpaquePointer {
        var txn: OpaquePointer?
        try check(unsafe mdb_txn_begin(handle, nil, write ? 0 : UInt32(MDB_RDONLY), &txn), "begin", path)
        guard let txn = unsafe txn else { throw .failed(call: "begin", path: path, code: ENOMEM) }
        do throws(StoreError) {
            // An aborted transaction may have changed the numbers in memory.
            if write, writer.savings != nil { writer.savings = unsafe try readSavings(txn) }
        } catch {
            unsafe mdb_txn_abort(txn)
            throw error
        }
        return unsafe txn
    }

    /// Commits a transaction that has changed records, or aborts it on an error. Returns LMDB's code.
    func commit(_ txn: OpaquePointer) -> Int32 {
        guard var savings = writer.savings else { return unsafe mdb_txn_commit(txn) }
        savings.peakBytes = max(savings.peakBytes, unsafe usedBytes(txn) + savings.bytes)
        writer.savings = savings
        do throws(StoreError) {
            // The format is raised with the first compressed record, so that no older release reads one.
            unsafe try put(.compression, txn)
            unsafe try write(savings, txn)
        } catch {
            unsafe mdb_txn_abort(txn)
            if case .failed(_, _, let code) = error { return code }
            return MDB_CORRUPTED
        }
        return unsafe mdb_txn_commit(txn)
    }

    /// Returns a read transaction on the latest committed state, from the pool if possible. Give it back with `release`.
    func acquireReader() throws(StoreError) -> ReadTransaction {
        try readerPool.withLock { gate throws(StoreError) in
            while let reader = gate.idle.popLast() {
                if reader.renew() {
                    gate.transactionIDs.append(reader.transactionID)
                    return reader
                }
                reader.abort()
            }
            let reader = unsafe ReadTransaction(try begin(write: false), self)
            gate.transactionIDs.append(reader.transactionID)
            return reader
        }
    }

    func release(_ reader: ReadTransaction) {
        let state = reader.transactionID
        reader.reset()
        readerPool.withLock { gate in
            if let index = gate.transactionIDs.lastIndex(of: state) { gate.transactionIDs.remove(at: index) }
            if gate.idle.count < 16 { gate.idle.append(reader) } else { reader.abort() }
        }
    }

    var mapBytes: Int { readerPool.withLock { $0.mapBytes } }

    /// The transaction ID of the oldest active reader.
    var oldestReader: Int? { readerPool.withLock { $0.transactionIDs.min() } }

    /// Doubles the size of the memory map. Returns false if a reader is active. There must be no open write transaction.
    func grow() throws(StoreError) -> Bool {
        try readerPool.withLock { gate throws(StoreError) in
            guard gate.transactionIDs.isEmpty else { return false }
            unsafe try check(mdb_env_set_mapsize(handle, gate.mapBytes * 2), "grow", path)
            gate.mapBytes *= 2
            return true
        }
    }

    func descriptor() throws(StoreError) -> Int32 {
        var descriptor: Int32 = -1
        try check(unsafe mdb_env_get_fd(handle, &descriptor), "use", path)
        return descriptor
    }

    /// The number of bytes up to the end of the last page that was ever used.
    func extentBytes() -> Int {
        var info = unsafe MDB_envinfo()
        guard unsafe mdb_env_info(handle, &info) == MDB_SUCCESS else { return 0 }
        return unsafe (Int(info.me_last_pgno) + 1) * pageBytes
    }

    /// How much space the file takes in the file system, including free pages.
    func allocatedBytes() -> Int {
        var status = stat()
        let extent = extentBytes()
        guard let descriptor = try? descriptor(), unsafe fstat(descriptor, &status) == 0 else { return extent }
        // A file system may allocate more than has been written.
        return min(extent, Int(status.st_blocks) * 512)
    }

    /// The size of all pages that contain data, as the transaction sees it.
    func usedBytes(_ txn: OpaquePointer) -> Int {
        var pages = 2 + 1
        for dbi in tables {
            var stat = MDB_stat()
            guard unsafe mdb_stat(txn, dbi, &stat) == MDB_SUCCESS else { continue }
            pages += Int(stat.ms_branch_pages + stat.ms_leaf_pages + stat.ms_overflow_pages)
        }
        return pages * pageBytes
    }
}

/// Calls `body` with an `MDB_val` that points to `bytes`. The pointer is mutable only for LMDB's API, which never writes through it.
@inline(__always)
func withValue<Result>(_ bytes: RawSpan, _ body: (inout MDB_val) -> Result) -> Result {
    unsafe bytes.withUnsafeBytes { buffer in
        var value = unsafe MDB_val(
            mv_size: buffer.count, mv_data: UnsafeMutableRawPointer(mutating: buffer.baseAddress))
        return unsafe body(&value)
    }
}

/// The bytes LMDB points to; valid while the transaction lasts and, in a write transaction, until the next change.
@unsafe @inline(__always)
@_lifetime(immortal)
func span(_ value: MDB_val) -> RawSpan {
    guard let start = unsafe value.mv_data else { return RawSpan() }
    return unsafe _overrideLifetime(RawSpan(_unsafeStart: start, byteCount: value.mv_size), copying: ())
}
