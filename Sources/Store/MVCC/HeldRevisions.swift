// Revisions that somebody is reading piece by piece. Compaction keeps everything needed to read them. A long read therefore sees
// one state from beginning to end without a snapshot of the store, which would stop the store from reusing its pages.

import Primitives

final class HeldRevisions {
    private var revisions: [Int64] = []

    /// The lowest revision that somebody reads; .max when nobody does.
    var lowest: Int64 { revisions.min() ?? .max }

    fileprivate func add(_ revision: Int64) { revisions.append(revision) }

    fileprivate func remove(_ revision: Int64) {
        guard let place = revisions.firstIndex(of: revision) else { unreachable("revision \(revision) is held") }
        revisions.swapAt(place, revisions.count - 1)
        revisions.removeLast()
    }
}

/// Holds a revision for as long as this object lives. Only the thread that owns the store may use it.
final class RevisionHold {
    let revision: Int64
    /// How many changes of the next revision the reader sees, because it is a part of that transaction.
    let changes: Int
    let held: HeldRevisions

    init(_ revision: Int64, changes: Int = 0, _ held: HeldRevisions) {
        self.changes = changes
        self.revision = revision
        self.held = held
        held.add(revision)
    }

    deinit { held.remove(revision) }
}

extension KeyValueStore {
    /// Holds what a read at `main` sees at this moment; .max for now, which may be the middle of a transaction.
    func hold(_ main: Int64) -> RevisionHold {
        RevisionHold(min(main, currentRevision), changes: main == .max && isInside ? changes.count : 0, held)
    }
}
