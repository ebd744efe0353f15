// The requests to hosts when a cluster is rebuilt from one copy of its data. The steps are in `Agent/Steps`.

import JSON
import Recovery

/// The steps of one `ClusterRebuildSpec`.
package protocol RecoveryCommand: AgentCommand {
    var newCluster: ClusterRebuildSpec { get }
    init(_ newCluster: ClusterRebuildSpec)
}

extension RecoveryCommand {
    package init?(_ json: JSONValue) {
        guard let newCluster = ClusterRebuildSpec(json) else { return nil }
        self.init(newCluster)
    }

    package var json: JSONValue { newCluster.json }
}

/// Prepares to receive a backup. The response is the number of bytes already received.
package struct ReceiveBackupCommand: RecoveryCommand {
    package static let name = "receive-backup"
    package let newCluster: ClusterRebuildSpec
    package init(_ newCluster: ClusterRebuildSpec) { self.newCluster = newCluster }
}

/// Creates the data of the new timeline beside the old data.
package struct StageRecoveryDataCommand: RecoveryCommand {
    package static let name = "stage-data"
    package let newCluster: ClusterRebuildSpec
    package init(_ newCluster: ClusterRebuildSpec) { self.newCluster = newCluster }
}

/// Moves the staged data into place, once the record has the new timeline and the old data is quarantined.
package struct ActivateStagedDataCommand: RecoveryCommand {
    package static let name = "activate-staged-data"
    package let newCluster: ClusterRebuildSpec
    package init(_ newCluster: ClusterRebuildSpec) { self.newCluster = newCluster }
}

/// Discards the staged data before it is in place.
package struct DiscardStagedDataCommand: RecoveryCommand {
    package static let name = "discard-staged-data"
    package let newCluster: ClusterRebuildSpec
    package init(_ newCluster: ClusterRebuildSpec) { self.newCluster = newCluster }
}

/// Asks for the state of a member's files, or of quarantined data.
package struct OfflineStateRequest: AgentCommand {
    package static let name = "offline-state"
    /// The name of a quarantine entry; empty for the member's data.
    package var quarantined: String

    package init(quarantined: String = "") { self.quarantined = quarantined }

    package init?(_ json: JSONValue) {
        guard let quarantined = json["quarantined"]?.string else { return nil }
        self.quarantined = quarantined
    }

    package var json: JSONValue { .object([.init("quarantined", .string(quarantined))]) }
}
