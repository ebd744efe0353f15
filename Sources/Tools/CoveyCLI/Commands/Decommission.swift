// `covey decommission`: ends the cluster. Its data is quarantined, not deleted.

import CLI
import ClusterIO
import Operations

extension Subcommand {
    static let decommission = Subcommand.onCluster(
        Command(
            "decommission", "", "shut down the whole cluster for good. Data is quarantined, not deleted",
            description: "To remove one host, use `covey member remove`. To bring the data back, use `covey quarantine restore`.",
            options: CommonOptions.standard + [CommonOptions.yes])
    ) { _, session throws(OperationError) in
        try await session.coordinator.run(ClusterDecommission())
        return 0
    }
}
