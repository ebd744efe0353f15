// The settings of a replica. Durations are in nanoseconds.

import Compatibility
import MVCC
import Primitives
import Raft

package struct ReplicaSettings: Sendable {
    package var name = "default"
    package var dataDirectory = ""
    package var snapshotCount: UInt64 = 10_000
    package var catchUpEntries: UInt64 = 5_000
    package var quotaBytes: Int? = QuotaCost.defaultQuotaBytes
    package var maxRequestBytes = 1_572_864
    package var maxTxnOperations = 128
    package var electionTimeout: UInt64 = 1_000_000_000
    package var heartbeat: UInt64 = 100_000_000
    package var batchInterval: UInt64 = 100_000_000
    package var batchLimit = 1_000
    package var progressInterval: UInt64 = 600_000_000_000
    /// The etcd compatibility version; nil to follow the cluster version, or `joinedAt` until that is known.
    package var compatibilityVersion: CompatibilityVersion?
    package var joinedAt: ClusterVersion?
    package var slowRequest: UInt64 = 300_000_000
    package var slowApply: UInt64 = 100_000_000
    package var strictReconfiguration = true
    package var advancesFirstElection = true
    package var leaseCheckpoints = false
    /// Whether this member serves watches and linearizable reads while it is a learner.
    package var isReadReplica = false
    /// How long a client may stop reading a snapshot that it has requested.
    package var snapshotTimeout: UInt64 = 60_000_000_000
    /// The replica fills in the ID and the election ticks.
    package var raft = Raft.Settings(id: .none)

    // The server does not change the following. The simulator lowers them, so that a small store and a short run reach every path.

    /// An entry that visits at least this many keys is applied incrementally.
    package var incrementalKeysMin = 2_000
    /// The number of keys in one step of applying or compacting.
    package var keysPerStep = 250
    /// The size of one chunk of a large response; see `RangeOptions.weight`.
    package var chunkWeight = 256 << 10
    /// The limit for the events that wait behind the full queues of all watch streams. One stream may use a quarter.
    package var watchOverflowBytes = 128 << 20
    /// The limit for the entries that are not applied yet.
    package var entryBytesMax = 256 << 20
    /// A write of this size is a bulk write. Those wait while the window is full, or the store has this backlog (`WriteAdmission`).
    package var bulkBytesMin = 2 << 10
    package var bulkWindowBytes = 4 << 20
    package var bulkStoreBytesMax = 32 << 20
    package var requestTimeoutBase: UInt64 = 5_000_000_000
    package var readRetryInterval: UInt64 = 500_000_000
    /// From this size of the store on, lagging followers get entries from the WAL instead of a snapshot.
    package var largeStoreBytes = 64 << 20
    /// What a snapshot costs beyond the size of the store, in bytes of entries.
    package var snapshotOverheadBytes = 16 << 20
    /// Entries are sent to a member while less than this waits at its socket. That also bounds the work of one loop iteration.
    package var peerQueueBytes = 2 << 20
    /// How long the log of a smaller store is kept after a snapshot was sent, because its receiver needs the entries that follow.
    package var transferGrace: UInt64 = 30_000_000_000
    package var repairRetryInterval: UInt64 = 2_000_000_000
    package var plantedDefect: PlantedDefect?

    package init() {}

    package var electionTicks: Int { max(2, Int(electionTimeout / heartbeat)) }
    package var requestTimeout: UInt64 { requestTimeoutBase + 2 * electionTimeout }
}

/// Defects that only the simulator plants, to prove that it finds them. Its `InjectedBug` describes them.
package enum PlantedDefect: Sendable {
    case readsTooEarly, renewsWithoutRead, readsInsideEntry, forgetsWatchers, usesDamagedStore, withdrawsHeldLock, leadsWhileStalled
}
