// `covey backup now`: asks the host that takes the backups for a full one.

import Planner

/// Holds the lock only while the request is sent. It is not resumed: `covey op resume` closes it.
package struct BackupRequest: Procedure {
    package static let kind = BackupNowCommand.name

    let host: String
    var archive: StoreCAArchiveCommand?
    var pins = false
    var number: Int64 = 0
    package var arguments: [String] { [host] }

    package init(host: String, archive: StoreCAArchiveCommand?, pins: Bool, number: Int64) {
        (self.host, self.archive, self.pins, self.number) = (host, archive, pins, number)
    }

    package init(recorded arguments: [String]) { host = arguments.first ?? "" }

    package func phases(_ operation: OpenOperation) -> [Phase] {
        [
            .unlisted {
                do throws(OperationError) {
                    if let archive { for name in operation.agents.hosts { try await operation.execute(archive, on: name) } }
                    try await operation.execute(BackupNowCommand(pins: pins, number: number), on: host)
                } catch {
                    // Close the operation, even if the archive was stored: nothing is left half done.
                    throw OperationError(.refused, text: error.text, cause: .rolledBack)
                }
            }
        ]
    }
}
