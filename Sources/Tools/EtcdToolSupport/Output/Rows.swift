// The columns of list responses, shared by the simple and the table format.

import CLI
import Formats
import Protobuf

enum MemberRows {
    static let header = ["ID", "Status", "Name", "Peer Addrs", "Client Addrs", "Is Learner"]

    static func of(_ list: MemberListResponse) -> [[String]] {
        list.members.map { member in
            [
                member.id.hex, member.name.isEmpty ? "unstarted" : "started", member.name,
                member.peerURLs.joined(separator: ","), member.clientURLs.joined(separator: ","),
                String(member.isLearner),
            ]
        }
    }
}

enum EndpointStatusRows {
    static func header(_ form: ReleaseOutputConventions) -> [String] {
        ["Endpoint", "ID", "Version"]
            + (form.showsStorage
                ? ["Storage Version", "DB Size", "In Use", "Percentage Not In Use", "Quota"] : ["DB Size"])
            + ["Is Leader", "Is Learner", "Raft Term", "Raft Index", "Raft Applied Index", "Errors"]
            + (form.showsStorage ? ["Downgrade Target Version", "Downgrade Enabled"] : [])
    }

    static func of(_ statuses: [EndpointStatus], _ form: ReleaseOutputConventions) -> [[String]] {
        statuses.map { entry in
            let status = entry.status
            let id = status.header?.memberId ?? 0
            let downgrade = status.downgradeInfo ?? DowngradeInfo()
            return [entry.endpoint, id.hex, status.version]
                + (form.showsStorage
                    ? [status.storageVersion, size(status.dbSize), size(status.dbSizeInUse), free(status), size(status.dbSizeQuota)]
                    : [size(status.dbSize)])
                + [
                    String(status.leader == id), String(status.isLearner), String(status.raftTerm),
                    String(status.raftIndex), String(status.raftAppliedIndex), status.errors.joined(separator: ", "),
                ] + (form.showsStorage ? [downgrade.targetVersion, String(downgrade.enabled)] : [])
        }
    }

    private static func size(_ bytes: Int64) -> String { ByteSizeFormatter.format(UInt64(clamping: bytes)) }

    /// The percentage of the store that is not in use; 0% for an empty store.
    private static func free(_ status: StatusResponse) -> String {
        guard status.dbSize > 0 else { return "0%" }
        let (hundredfold, isOver) = status.dbSizeInUse.multipliedReportingOverflow(by: 100)
        return "\(100 - (isOver ? status.dbSizeInUse / (status.dbSize / 100) : hundredfold / status.dbSize))%"
    }
}

enum EndpointHashRows {
    static func header(_ form: ReleaseOutputConventions) -> [String] {
        ["Endpoint", "Hash"] + (form.showsStorage ? ["Hash Revision"] : [])
    }

    static func of(_ hashes: [EndpointHashKV], _ form: ReleaseOutputConventions) -> [[String]] {
        hashes.map { [$0.endpoint, String($0.hash.hash)] + (form.showsStorage ? [String($0.hash.hashRevision)] : []) }
    }
}

enum SnapshotStatusRow {
    static func header(_ form: ReleaseOutputConventions) -> [String] {
        ["Hash", "Revision", "Total Keys", "Total Size"] + (form.showsStorage ? ["Version"] : [])
    }

    static func of(_ status: SnapshotStatus, _ form: ReleaseOutputConventions) -> [String] {
        [
            String(status.hash, radix: 16), String(status.revision), String(status.totalKeys),
            ByteSizeFormatter.format(UInt64(clamping: status.totalBytes)),
        ] + (form.showsStorage ? [status.version] : [])
    }
}
