// The work that a member has to do next, as one value.

import Primitives

/// Identifies a batch of writes. Batches are numbered from 1 and become durable in order.
package typealias WriteTicket = UInt64

package struct Ready {
    /// A snapshot to write first, and then to install in the state machine. It replaces all earlier entries that do not match it,
    /// so these must also be dropped when the log is read again.
    package var snapshot: Snapshot?
    /// The entries to write, in order. If the first is not after the last one written, it replaces everything from there on.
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

    package init() {}

    package var mustSync: Bool { ticket != nil }
}
