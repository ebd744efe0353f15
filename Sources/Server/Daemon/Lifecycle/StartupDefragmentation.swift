// Defragments the store at the start, if that frees as much as the configuration asks for.

import CLI
import Replica
import Telemetry

extension Replica {
    func defragmentAtStart(_ configuration: ServerConfiguration, _ logger: Logger) {
        let threshold = configuration.bootstrapDefragThresholdMegabytes
        guard threshold > 0 else { return }
        let free = store.allocatedBytes - store.usedBytes
        guard UInt64(free) >> 20 >= threshold else {
            return logger.info(
                "Skipping defragmentation",
                [
                    "current-db-size-bytes": .integer(store.allocatedBytes),
                    "current-db-size-in-use-bytes": .integer(store.usedBytes),
                    "experimental-bootstrap-defrag-threshold-bytes": .unsigned(threshold << 20),
                ])
        }
        maintenance.defragment { _ in }
    }
}
