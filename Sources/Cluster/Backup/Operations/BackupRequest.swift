// `covey backup now`: asks the host that takes the backups for a full one.

import AgentProtocol
import BackupModel
import Protobuf
import Rules

/// Holds the lock only while the request is sent. It is not resumed: `covey op resume` closes it.
package struct BackupRequest: Procedure {
    package static let kind = "backup"

    let host: String
    /// The encrypted CAs, for every later backup.
    var archive: [UInt8]?
    var pins = false
    var number: Int64 = 0
    package var arguments: [String] { [host] }

    package init(host: String, archive: [UInt8]?, pins: Bool, number: Int64) {
        self.host = host
        self.archive = archive
        self.pins = pins
        self.number = number
    }

    package init(_ arguments: [String], _ options: OperationOptions) { host = arguments.first ?? "" }

    package func phases(_ operation: OpenOperation) -> [Phase] {
        [
            .unlisted {
                do throws(OperationError) {
                    if let archive { try await Self.store(archive, operation) }
                    try await operation.step("backup", on: host, RPC.Agent.requestBackup) {
                        AgentPB.RequestBackupRequest(header: $0, pins: pins, number: number)
                    }
                } catch {
                    // Close the operation, even if the archive was stored: nothing is left half done.
                    throw OperationError(.refused, text: error.text, cause: .rolledBack)
                }
            }
        ]
    }

    private static func store(_ archive: [UInt8], _ operation: OpenOperation) async throws(OperationError) {
        for name in operation.agents.hosts {
            try await operation.step("store-ca-archive", on: name, RPC.Agent.storeCAArchive) {
                AgentPB.StoreCAArchiveRequest(header: $0, encrypted: archive)
            }
        }
    }
}

extension AgentPool {
    /// Nil if the host's backup worker has written no report.
    package func backupReport(of host: String, seconds: Int = 15) async throws(OperationError) -> BackupReport? {
        BackupReport(try await document(RPC.Agent.getBackupReport, AgentPB.Empty(), of: host, seconds: seconds))
    }
}
