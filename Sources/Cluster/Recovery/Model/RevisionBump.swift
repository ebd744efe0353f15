// Bumps the revision after a restore. If the restored cluster reused revisions, a watcher would wait forever or mistake new events for old
// ones. The cluster therefore starts far beyond any revision that a client may have seen, and marks earlier ones as compacted so that
// watchers resynchronize.

package enum RevisionBump {
    /// The safety margin. It exceeds the number of revisions that clients could have written without any surviving member knowing.
    package static let distance: Int64 = 1_000_000_000

    /// A higher revision cannot be bumped past in the store's format. No cluster reaches one unless a member has forged it.
    package static let revisionMax: Int64 = 1 << 60

    /// Whether to believe a revision that a host reports. The limit is far below `revisionMax`, so that data which was bumped past a
    /// forged report can be recovered again.
    package static func isPlausible(_ reported: Int64) -> Bool { reported < 1 << 56 }

    /// The amount to add to the restored revision. `seen`: the highest known revision. Nil if it is negative or would overflow.
    package static func bump(restored: Int64, seen: Int64) -> Int64? {
        guard restored >= 0 else { return nil }
        let (ahead, isOver) = (max(seen, restored) - restored).addingReportingOverflow(distance)
        // One revision must remain for the next write.
        return isOver || ahead >= Int64.max - restored ? nil : ahead
    }
}
