// The result of applying a log entry: the outcome for the waiting client, and any follow-up work for the server.

import Compatibility
import GRPC
import Primitives

package struct ApplyResult: Equatable {
    package enum Outcome: Equatable, Sendable {
        /// No client of this member is waiting for the entry, or there is no response.
        case noResponse
        /// The encoded response was appended to the output.
        case responded
        case failed(GRPCStatus)
    }

    /// Follow-up work that the server must do outside the state machine.
    package enum SideEffect: Equatable, Sendable {
        case none
        /// The first entry of a term was applied. The new leader now takes over the leases, and reads that have waited for this can
        /// continue.
        case termBegan
        /// A compaction was accepted, so `KeyValueStore.compactionStep` may begin to delete data.
        case compactionScheduled
        /// The set of active alarms changed.
        case alarmsChanged
        /// Permissions may have changed, so long-running requests must be checked again.
        case permissionsChanged
        /// A lease was revoked. Keep-alive calls that were waiting for its revocation can now get their response.
        case leaseRevoked(LeaseID)
        case clusterVersionChanged(ClusterVersion, from: ClusterVersion?)
        /// A learner that this member had refused has started. The caller must add it to Raft's configuration.
        case learnerAdmitted(MemberID)
        /// The member must stop, because its state would diverge from the other members'.
        case halt(HaltReason)
    }

    /// The proposer's id for the request; 0 when there is none.
    package var requestID: UInt64
    package var outcome: Outcome
    package var effect: SideEffect
    /// Whether the entry changed any keys. If so, `KeyValueStore.changes` lists them for watchers until the next entry is applied.
    package var hasChanges: Bool

    package init(
        requestID: UInt64 = 0, outcome: Outcome = .noResponse, effect: SideEffect = .none, hasChanges: Bool = false
    ) {
        self.requestID = requestID
        self.outcome = outcome
        self.effect = effect
        self.hasChanges = hasChanges
    }

    package var hasFailed: Bool { if case .failed = outcome { true } else { false } }
}

/// Why this member cannot apply a committed entry. The cause lies in the log or the store, and is not a bug in Covey. The member leaves its
/// state unchanged and exits with this reason.
package enum HaltReason: Error, Equatable, Sendable, CustomStringConvertible {
    case undecodableEntry(index: LogIndex)
    case unknownRequest(index: LogIndex)
    case badMembershipChange(index: LogIndex)
    case clusterVersionAboveOwn(cluster: ClusterVersion, own: ClusterVersion)
    case termBehindStore(index: LogIndex, term: Term, storeTerm: Term)

    /// The advice for an entry that cannot be applied. A plain restart does not help, because it would apply the same entry again.
    private static let remedy =
        "Start the member with a newer release, or remove it from the cluster and add it again with an empty data directory."

    package var description: String {
        switch self {
        case .undecodableEntry(let index):
            "this release cannot read committed entry \(index), and nothing after it is applied. " + HaltReason.remedy
        case .unknownRequest(let index):
            "committed entry \(index) has a request type that is unknown in etcd \(CompatibilityVersion.newest) and earlier, "
                + "and nothing after it is applied. "
                + HaltReason.remedy
        case .badMembershipChange(let index):
            "committed entry \(index) is a membership change without a valid member, and nothing after it is applied. "
                + HaltReason.remedy
        case .clusterVersionAboveOwn(let cluster, let own):
            "invalid downgrade; server version is lower than determined cluster version: the cluster is at \(cluster.short), this "
                + "member at \(own.short). Start it with --compatibility-version=\(cluster.short) or higher, with a newer release if "
                + "it has no such version, or downgrade the cluster first, with `downgrade enable`."
        case .termBehindStore(let index, let term, let storeTerm):
            "committed entry \(index) has term \(term), but the store has applied term \(storeTerm): the store is damaged or belongs to "
                + "another log. Replace the member from a healthy one, or restore a backup."
        }
    }
}

/// The outcome of a membership entry. The caller must always pass `node` and `kind` to Raft, even for a refused change; otherwise Raft
/// accepts no further change.
package struct AppliedMembershipChange {
    package var requestID: UInt64
    /// The raftpb.ConfChangeType: 0 adds a voter, 1 removes a member, 2 updates one, 3 adds a learner.
    package var kind: Int32
    /// The member to pass to Raft; `.none` if the change was refused, so that Raft's configuration stays the same.
    package var node: MemberID
    package var change: Membership.Change?
    package var failure: GRPCStatus?
    package var halt: HaltReason?
    /// This member was removed and will stop soon.
    package var removesSelf: Bool
}
