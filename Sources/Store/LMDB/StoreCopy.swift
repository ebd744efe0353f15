// Copies a store record by record into a new one, without the free pages.

import Formats
import MVCC
import Primitives

package enum StoreCopy {
    /// Copies the store at `path` to `new`. Throws on a damaged record, which would otherwise get a valid checksum in the copy.
    package static func write(_ path: String, to new: String, format: DataFormat) throws(StoreError) {
        let store = try LMDBStore.open(path)
        let view = store.view()
        let load = try StoreBulkLoader(new, format: format)
        for table in StoreTable.allCases {
            // Append mode is unsafe for users and roles: long names share one record (see `LongKeyEncoding`), which a later pair may
            // rewrite.
            let appends = table != .authUsers && table != .authRoles
            var failure: StoreError?
            view.scan(table, from: [], to: nil) { key, value in
                do throws(StoreError) { try load.put(table, key, value, append: appends) } catch { failure = error }
                return failure == nil && store.damage.isEmpty
            }
            if let failure { throw failure }
            if let damage = store.damage.first { throw .damaged(path: path, what: damage.what) }
        }
        try load.finish()
    }
}
