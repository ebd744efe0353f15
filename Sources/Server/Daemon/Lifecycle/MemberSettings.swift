// Derives the member's settings from the server's configuration.

import CLI
import Compatibility
import Primitives
import Replica
import StateMachine

extension ServerConfiguration {
    /// `joinedAt`: the cluster version, if the member has just joined an existing cluster; otherwise nil.
    func memberSettings(joinedAt version: ClusterVersion?) -> ReplicaSettings {
        var settings = ReplicaSettings()
        settings.name = name
        settings.dataDirectory = dataDirectory
        settings.snapshotCount = max(1, snapshotCount)
        settings.catchUpEntries = snapshotCatchupEntries
        settings.quotaBytes = quotaBytes.map { Int($0) }
        settings.maxRequestBytes = Int(min(requestBytesMax, 1 << 40))
        settings.maxTxnOperations = Int(clamping: transactionOperationsMax)
        settings.electionTimeout = electionMilliseconds * 1_000_000
        settings.heartbeat = heartbeatMilliseconds * 1_000_000
        if batchInterval > 0 { settings.batchInterval = UInt64(batchInterval) }
        if batchLimit > 0 { settings.batchLimit = Int(batchLimit) }
        if watchProgressInterval > 0 { settings.progressInterval = UInt64(max(watchProgressInterval, 100_000_000)) }
        settings.slowRequest = UInt64(max(0, warningUnaryRequestDuration))
        settings.slowApply = UInt64(max(0, warningApplyDuration))
        settings.raft.preVote = preVote
        settings.isReadReplica = isReadReplica
        settings.strictReconfiguration = strictReconfigCheck
        settings.advancesFirstElection = initialElectionTickAdvance
        settings.leaseCheckpoints = gates["LeaseCheckpoint"]
        settings.compatibilityVersion = compatibilityVersion
        settings.joinedAt = version
        return settings
    }

    func configure(_ state: inout StateMachine.Settings, _ settings: ReplicaSettings) {
        state.serverVersion = (settings.compatibilityVersion ?? .newest).version
        state.lease.electionTimeout = Nanoseconds(settings.electionTimeout)
        state.lease.minimumTTL = Lessor.Settings.minimumTTL(
            electionTicks: settings.electionTicks, heartbeat: Nanoseconds(settings.heartbeat))
        state.lease.checkpoints = settings.leaseCheckpoints
        state.lease.persistCheckpoints = gates["LeaseCheckpointPersist"]
        if authTokenTTLSeconds > 0 { state.tokenTimeToLive = Nanoseconds(0).adding(seconds: Int64(clamping: authTokenTTLSeconds)) }
        state.learnersMax = Int(learnersMax)
        state.certificatesNameUsers = clientTLS.requiresClientCertificate
        state.remembersCompactionHashes = gates["CompactHashCheck"]
    }

    /// The member to which the data directory must belong.
    var dataOwner: DataOwnershipCheck {
        var owner = DataOwnershipCheck()
        owner.directory = dataDirectory
        owner.name = name
        // The last copy of the data may have been carried to the host of another member.
        if !forceNewCluster { owner.peerURLs = advertisePeerURLs.map(\.description) }
        owner.member = expectedMember
        owner.cluster = expectedCluster
        return owner
    }
}
