// The orders to hosts when a cluster is rebuilt from one copy of its data. The steps are in `Agent/Steps`.

import JSON
import Planner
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

/// Expect a backup. The answer says how many bytes of it are already there.
package struct ReceiveBackupCommand: RecoveryCommand {
    package static let name = "receive-backup"
    package let newCluster: ClusterRebuildSpec
    package init(_ newCluster: ClusterRebuildSpec) { self.newCluster = newCluster }
}

/// Make the data of the new incarnation, beside the old data.
package struct StageRecoveryDataCommand: RecoveryCommand {
    package static let name = "stage-data"
    package let newCluster: ClusterRebuildSpec
    package init(_ newCluster: ClusterRebuildSpec) { self.newCluster = newCluster }
}

/// Set the old data aside, and put the new data in its place.
package struct ActivateStagedDataCommand: RecoveryCommand {
    package static let name = "activate-staged-data"
    package let newCluster: ClusterRebuildSpec
    package init(_ newCluster: ClusterRebuildSpec) { self.newCluster = newCluster }
}

/// Give up the new data before it is in place.
package struct DiscardStagedDataCommand: RecoveryCommand {
    package static let name = "discard-staged-data"
    package let newCluster: ClusterRebuildSpec
    package init(_ newCluster: ClusterRebuildSpec) { self.newCluster = newCluster }
}

/// A question: what is left of a host's member?
package struct OfflineStateRequest: ParameterlessCommand {
    package static let name = "offline-state"
    package init() {}
}
