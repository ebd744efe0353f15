// The tables that change without a new revision, for clients that keep a copy of everything (`Changes.ReadState`).

import Primitives
import Protobuf

extension CoveyPB.State {
    /// Reads them from the store, with the revision that belongs to them. It can run on any thread.
    package init(_ view: any StoreView, atLeast storedRevision: Int64) {
        let tables: [StoreTable] = [.auth, .authRoles, .authUsers, .lease]
        var (revision, entries) = (storedRevision, [CoveyPB.StateEntry]())
        view.scan(.key, from: RevisionKey.encode(Revision(main: storedRevision + 1)), to: nil) { key, _ in
            guard let found = RevisionKey.decode(key) else { unreachable("keys of history are revisions") }
            revision = found.revision.main
            return true
        }
        for table in tables {
            view.scan(table, from: [], to: nil) { key, value in
                entries.append(CoveyPB.StateEntry(bucket: table.bucketName, key: [UInt8](key), value: [UInt8](value)))
                return true
            }
        }
        self.init(revision: revision, buckets: tables.map(\.bucketName), entries: entries)
    }
}
