// --import-etcd-data converts etcd's data directory before it is opened. The converter belongs to the tools (`covey util import`), and the
// executable passes it to the server as a function.

import Compatibility
import Formats
import Linux
import Replica
import StateMachine
import Systemd
import Telemetry

/// Converts a data directory if `isWanted`, and otherwise only cleans up after an interrupted conversion. Returns nil, or why the server
/// cannot start. Before changing anything it calls `objection`, which returns a reason if the server must not run on this data.
package typealias EtcdDataImporter = (
    _ directory: String, _ wal: String?, _ isWanted: Bool, _ quotaBytes: Int?,
    _ objection: (WALMemberIdentity, Membership) -> String?,
    _ report: (String, [(String, String)]) -> Void
) -> String?

struct EtcdDataImport {
    private let configuration: ServerConfiguration
    private let owner: DataOwnershipCheck
    private let logger: Logger

    init(_ configuration: ServerConfiguration, _ owner: DataOwnershipCheck, _ logger: Logger) {
        self.configuration = configuration
        self.owner = owner
        self.logger = logger
    }

    /// Returns nil if the data directory can be opened. `isPermanent`: the failure is permanent, so a retry would not help.
    func run(by way: EtcdDataImporter) -> (reason: String, isPermanent: Bool)? {
        var isPermanent = false
        func ask() -> String? {
            way(
                configuration.dataDirectory, configuration.walDirectory.isEmpty ? nil : configuration.walDirectory,
                configuration.importsEtcdData, configuration.quotaBytes.map { Int($0) },
                { identity, members in
                    let objection = validationError(identity, members)
                    isPermanent = objection != nil
                    // A unit's usual time limit would interrupt the import of a large store at every attempt.
                    if objection == nil { try? SystemdNotifier().extendTimeout(by: 6 * 3600 * 1_000_000_000) }
                    return objection
                }
            ) { message, fields in logger.log(.info, message, list: fields.map { ($0.0, .text($0.1)) }) }
        }
        // An import rewrites all data and may take minutes, so let signals terminate the process meanwhile.
        let reason = configuration.importsEtcdData ? ProcessControl.withImmediateExitOnSignals(ask) : ask()
        return reason.map { ($0, isPermanent) }
    }

    /// Why this server must not run on the imported data, or nil. These are the checks of a normal start.
    private func validationError(_ identity: WALMemberIdentity, _ members: Membership) -> String? {
        let own = (configuration.compatibilityVersion ?? .newest).version
        if let cluster = members.version, cluster.release > own.release {
            return "\(HaltReason.clusterVersionAboveOwn(cluster: cluster, own: own))"
        }
        return owner.mismatch(identity, members)
    }
}
