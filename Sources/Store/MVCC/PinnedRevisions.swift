// The revisions that long-running reads have pinned. Compaction keeps everything needed to read them. A long read therefore sees one
// consistent state without holding an LMDB read transaction, which would stop the store from reusing its pages.

import Primitives

final class PinnedRevisions {
    private var revisions: [Int64] = []

    /// The lowest pinned revision; .max if there is none.
    var lowest: Int64 { revisions.min() ?? .max }

    fileprivate func add(_ revision: Int64) { revisions.append(revision) }

    fileprivate func remove(_ revision: Int64) {
        guard let place = revisions.firstIndex(of: revision) else { unreachable("revision \(revision) is held") }
        revisions.swapAt(place, revisions.count - 1)
        revisions.removeLast()
    }
}

/// Pins a revision for the lifetime of this object. Only the thread that owns the store may use it.
final class RevisionPin {
    let revision: Int64
    /// For a read inside a write transaction: how many of that transaction's changes the read sees.
    let changes: Int
    let pinned: PinnedRevisions

    init(_ revision: Int64, changes: Int = 0, _ held: PinnedRevisions) {
        self.changes = changes
        self.revision = revision
        self.pinned = held
        held.add(revision)
    }

    deinit { pinned.remove(revision) }
}

extension KeyValueStore {
    /// Pins revision `main` against compaction. `.max` pins the current state, including the changes so far of a running transaction.
    func pinRevision(_ main: Int64) -> RevisionPin {
        RevisionPin(min(main, currentRevision), changes: main == .max && isInsideWrite ? changes.count : 0, pinned)
    }
}
