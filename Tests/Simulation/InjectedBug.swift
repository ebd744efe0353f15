// Bugs that can be injected on purpose (`--break`), to prove that the simulator detects them. They are in Raft, the replica or the disk.

import Raft
import Replica

enum InjectedBug: String, CaseIterable {
    case commitsOlderTerms = "commits-older-terms"
    case votesTwice = "votes-twice"
    case votesForStaleLogs = "votes-for-stale-logs"
    case readsUnconfirmed = "reads-unconfirmed"
    case readsBeforeFirstCommit = "reads-before-first-commit"
    case acksBeforeSync = "acks-before-sync"
    case countsUnsynced = "counts-unsynced"
    case learnersCount = "learners-count"
    case changesOverlap = "changes-overlap"
    case appendsUnmatched = "appends-unmatched"
    case heartbeatsOvercommit = "heartbeats-overcommit"
    case ignoresDiskRollback = "ignores-disk-rollback"
    /// Followers retry a read with the same token, and leaders use the token as heartbeat context (etcd issue 20418).
    case repeatsReadTokens = "repeats-read-tokens"
    /// A member forgets its vote in a restart.
    case forgetsVote = "forgets-vote"
    /// The disk loses a synced entry at a crash.
    case losesSyncedEntry = "loses-synced-entry"
    /// Reads are served before the state machine has applied their read index.
    case readsTooEarly = "reads-too-early"
    /// A received snapshot's state machine is not installed.
    case skipsInstall = "skips-install"
    /// A snapshot is sent before the store contains the index that its message claims.
    case sendsStaleSnapshots = "sends-stale-snapshots"
    /// The store reports batches as committed before they are, so snapshot records get ahead of it.
    case snapshotsBeforeStored = "snapshots-before-stored"
    /// The store keeps changes without their index, so a restart applies their entries again.
    case losesIndex = "loses-index"
    /// A leader treats leases as expired too early.
    case expiresEarly = "expires-early"
    /// A new leader does not start the leases' expiry timers.
    case forgetsLeases = "forgets-leases"
    /// A leader responds to renewals without a linearizable read.
    case renewsWithoutRead = "renews-without-read"
    /// Watchers are not notified of the changes in a received snapshot.
    case forgetsWatchers = "forgets-watchers"
    /// A lagging member reports progress below a watch's start revision (etcd issue 20221).
    case progressBelowStart = "progress-below-start"
    /// LeaseTimeToLive lists the keys of a lease whose revocation is half done.
    case readsInsideEntry = "reads-inside-entry"
    /// A member that cannot reach its peers gives up the repair, and uses its damaged store.
    case usesDamagedStore = "uses-damaged-store"
    /// A cancelled Lock or Campaign deletes its key, even if a retry holds the lock through it.
    case withdrawsHeldLock = "withdraws-held-lock"
    /// A leader whose disk or link has stalled stays the leader.
    case leadsWhileStalled = "leads-while-stalled"

    var inReplica: PlantedDefect? {
        switch self {
        case .readsTooEarly: .readsTooEarly
        case .renewsWithoutRead: .renewsWithoutRead
        case .readsInsideEntry: .readsInsideEntry
        case .forgetsWatchers: .forgetsWatchers
        case .usesDamagedStore: .usesDamagedStore
        case .withdrawsHeldLock: .withdrawsHeldLock
        case .leadsWhileStalled: .leadsWhileStalled
        default: nil
        }
    }

    var inRaft: InjectedBugs {
        switch self {
        case .commitsOlderTerms: .commitsOlderTerms
        case .votesTwice: .votesTwice
        case .votesForStaleLogs: .votesForStaleLogs
        case .readsUnconfirmed: .readsUnconfirmed
        case .readsBeforeFirstCommit: .readsBeforeFirstCommit
        case .acksBeforeSync: .responsesBeforeSync
        case .countsUnsynced: .countsUnsynced
        case .learnersCount: .learnersCount
        case .changesOverlap: .changesOverlap
        case .appendsUnmatched: .appendsUnmatched
        case .heartbeatsOvercommit: .heartbeatsOvercommit
        case .ignoresDiskRollback: .trustsOldCopies
        case .repeatsReadTokens: [.repeatsReadTokens, .confirmsReadsByToken]
        default: []
        }
    }
}
