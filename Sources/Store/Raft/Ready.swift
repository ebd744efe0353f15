// The work that a member has to do next, as one value.

import Primitives

/// The sequence number of one `Ready`'s disk writes. Tickets start at 1, and their writes become durable in order.
package typealias WriteTicket = UInt64

package struct Ready {
    /// A snapshot from the leader, to write before `entries` and then install in the state machine. It replaces all earlier entries that do
    /// not match it, so WAL replay must drop those too.
    package var snapshot: Snapshot?
    /// The entries to append to the WAL, in order. If the first one's index is already in the log, it replaces that entry and all later
    /// ones.
    package var entries: [Entry] = []
    /// The hard state, if it has changed. It must be written after the entries.
    package var hardState: HardState?
    /// The soft state, if it has changed. It need not be written. If the leader has changed, waiting reads fail.
    package var softState: SoftState?
    /// Set when this value contains something that must be synced. Call `persisted(through:)` afterwards. A new commit index alone
    /// is written without a ticket, because it need not be synced; `RaftNode.commitsTwoVoterChange` is the exception.
    package var ticket: WriteTicket?
    /// The entries to apply, in order. Call `applied(to:)` afterwards.
    package var committed: [Entry] = []
    /// Messages that can be sent at once. Those that depend on a sync follow later.
    package var messages: [Message] = []
    package var readStates: [ReadState] = []
    package var compactedReads: [CompactedRead] = []

    package init() {}

    package var mustSync: Bool { ticket != nil }
}
