// Raises the revision after a restore. A watcher remembers the last revision it saw. If the restored cluster used the same numbers
// again, the watcher would wait for ever, or take new events for old ones. The cluster therefore starts far beyond any revision
// that anybody may have seen, and everything before is marked as compacted, so that watches are told to start again.

package enum RevisionJump {
    /// More revisions than clients can have written without any survivor knowing.
    package static let distance: Int64 = 1_000_000_000

    /// The number to add to the revision of the restored data. `seen`: the highest known revision. Nil: there are no higher
    /// revisions left.
    package static func bump(restored: Int64, seen: Int64) -> Int64? {
        let (ahead, isOver) = (max(seen, restored) - restored).addingReportingOverflow(distance)
        // One revision must remain for the next write.
        return isOver || ahead >= Int64.max - restored ? nil : ahead
    }
}
