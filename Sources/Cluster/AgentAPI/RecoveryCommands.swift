// The orders to hosts when a cluster is rebuilt from one copy of its data. The steps are in `Agent/Steps`.

import JSON
import Planner
import Recovery

/// The steps of one `RebuildSpec`.
package protocol RecoveryCommand: AgentCommand {
    var newCluster: RebuildSpec { get }
    init(_ newCluster: RebuildSpec)
}

extension RecoveryCommand {
    package init?(_ json: JSONValue) {
        guard let newCluster = RebuildSpec(json) else { return nil }
        self.init(newCluster)
    }

    package var json: JSONValue { newCluster.json }
}

/// Expect a backup. The answer says how many bytes of it are already there.
package struct ReceiveBackupCommand: RecoveryCommand {
    package static let name = "receive-backup"
    package let newCluster: RebuildSpec
    package init(_ newCluster: RebuildSpec) { self.newCluster = newCluster }
}

/// Make the data of the new incarnation, beside the old data.
package struct StageDataCommand: RecoveryCommand {
    package static let name = "stage-data"
    package let newCluster: RebuildSpec
    package init(_ newCluster: RebuildSpec) { self.newCluster = newCluster }
}

/// Set the old data aside, and put the new data in its place.
package struct ActivateStagedDataCommand: RecoveryCommand {
    package static let name = "activate-staged-data"
    package let newCluster: RebuildSpec
    package init(_ newCluster: RebuildSpec) { self.newCluster = newCluster }
}

/// Give up the new data before it is in place.
package struct DiscardStagedDataCommand: RecoveryCommand {
    package static let name = "discard-staged-data"
    package let newCluster: RebuildSpec
    package init(_ newCluster: RebuildSpec) { self.newCluster = newCluster }
}

/// A question: what is left of a host's member?
package struct OfflineStateRequest: ParameterlessCommand {
    package static let name = "offline-state"
    package init() {}
}
