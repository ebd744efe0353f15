// Repairs damaged revisions. All stores of a cluster hold byte-identical records for each revision, so a damaged record can be replaced
// with another member's copy.

import CLMDB
import MVCC
import Primitives

extension LMDBStore {
    /// Encodes the revision records with from <= key < to, to repair another member. Nil if they are damaged here too, or exceed
    /// `bytesMax`.
    package func revisions(from: Bytes, to: Bytes, bytesMax: Int) throws(StoreError) -> Bytes? {
        try environment.revisions(from: from, to: to, bytesMax: bytesMax)
    }
}

extension LMDBEnvironment {
    fileprivate func revisions(from: Bytes, to: Bytes, bytesMax: Int, takesDamaged: Bool = false) throws(StoreError) -> Bytes? {
        let reader = try acquireReader()
        defer { release(reader) }
        reader.suppressesDamageReports = true
        var pairs: [LongKeyEncoding.Pair] = []
        var (bytes, isUsable) = (0, true)
        let walk = TableScan(reader, .key, from: from)
        while walk.next({ key, value in
            // Stop at the first record past the range. It is not returned, so it may be damaged.
            if key.compare(to.rawSpan) >= 0 { return false }
            bytes += key.byteCount + value.byteCount
            isUsable = bytes <= bytesMax && (takesDamaged || !reader.hasFoundDamage)
            if isUsable { pairs.append(LongKeyEncoding.Pair(key: Bytes(key), value: Bytes(value))) }
            return isUsable
        }) {}
        walk.finish()
        return isUsable ? LongKeyEncoding.encode(pairs) : nil
    }
}

extension DamagedRevisions {
    /// The key range [from, to) to request from another member.
    package var range: (from: Bytes, to: Bytes) { ((after.map { $0 + [0] }) ?? [], before ?? (keys.last ?? []) + [0]) }

    /// Whether another member's records (`list`) are exactly the damaged revisions. False if only one member has compacted some of them.
    package func isRepaired(by list: Bytes) -> Bool { LongKeyEncoding.decode(list.rawSpan).map(\.key) == keys }
}

/// Repairs revisions in a store that is not open. `StoreVerifier` must have found its page structure intact.
package enum RevisionRepair {
    /// Like `LMDBStore.revisions`, for a store that is not open. This lets members whose damage is in different places repair each other.
    package static func revisions(in directory: String, from: Bytes, to: Bytes, bytesMax: Int) throws(StoreError) -> Bytes? {
        try LMDBEnvironment(directory, mapBytes: StoreOptions().mapBytes, creating: false).revisions(from: from, to: to, bytesMax: bytesMax)
    }

    /// Gives damaged records new checksums, so that their present bytes count as correct. Only an operator may decide that.
    package static func accept(_ damaged: [DamagedRevisions], in directory: String) throws(StoreError) {
        try write(records(damaged, in: directory), into: directory)
    }

    private static func records(_ damaged: [DamagedRevisions], in directory: String) throws(StoreError) -> [Bytes] {
        let environment = try LMDBEnvironment(directory, mapBytes: StoreOptions().mapBytes, creating: false)
        var lists: [Bytes] = []
        for gap in damaged {
            let list = try environment.revisions(from: gap.range.from, to: gap.range.to, bytesMax: .max, takesDamaged: true)
            guard let list, gap.isRepaired(by: list) else { throw .damaged(path: directory, what: "damaged revisions are out of order") }
            lists.append(list)
        }
        return lists
    }

    /// Writes other members' records over damaged ones, all or none. The store must not be open.
    package static func write(_ lists: [Bytes], into directory: String) throws(StoreError) {
        let environment = try LMDBEnvironment(directory, mapBytes: StoreOptions().mapBytes, creating: false)
        let txn = unsafe try environment.begin(write: true)
        for list in lists {
            for pair in LongKeyEncoding.decode(list.rawSpan) {
                let code = unsafe environment.put(txn, .key, pair.key.rawSpan, pair.value.rawSpan, append: false)
                guard code == MDB_SUCCESS else {
                    unsafe mdb_txn_abort(txn)
                    throw .failed(call: "repair", path: directory, code: code)
                }
            }
        }
        unsafe try check(environment.commit(txn), "repair", directory)
    }
}
