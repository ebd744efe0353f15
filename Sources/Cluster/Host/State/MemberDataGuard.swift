// Finds out whose data is on this host from the data's own log, the record beside it, and the ledger. A server is started only when
// all three agree.

import Crypto
import Formats
import GRPC
import Glibc
import Inventory
import Linux
import Operations
import Planner
import Primitives

package struct MemberDataGuard: HostedClusterComponent {
    let hosted: HostedCluster

    /// False only when the directory is known to hold no member data. A directory that cannot be read may hold some.
    static func mayExist(in dataDirectory: String) -> Bool { FileSystem.mayExist(dataDirectory + "/member") }

    /// The member that wrote the data, according to its log. Nil when there is no valid log.
    func storedOwner() throws(SystemError) -> WALMemberIdentity? {
        let inventory = hosted.inventory
        let directory = inventory?.walDirectory.map { directories.root + $0 } ?? directories.data(cluster, inventory) + "/member/wal"
        return try WALMemberIdentity(log: directory)
    }

    /// Why the data is not that of the member in the ledger; nil when it is, or when either of them does not say.
    func ownershipMismatch(_ ledger: Ledger) throws(SystemError) -> String? {
        guard let me = ledger.members.first(where: { $0.name == host.name }), let owner = try storedOwner(),
            let cluster = UInt64(ledger.clusterID, radix: 16), let member = UInt64(me.id, radix: 16),
            owner != WALMemberIdentity(member: MemberID(member), cluster: ClusterID(cluster))
        else { return nil }
        let other = ledger.members.first { UInt64($0.id, radix: 16) == owner.member.rawValue }
        return "the data on \(host.name) belongs to \(owner)\(other.map { " (\($0.name), \($0.peerURL))" } ?? ""); \(host.name) is "
            + "member \(MemberID(member)) of cluster \(ClusterID(cluster)). Move each member's data back to its own host; if the "
            + "data of \(host.name) is lost: covey member rebuild \(host.name)"
    }

    /// A server is started only on the data that the ledger expects, and an old member never starts with an empty folder.
    package func verifyIdentity() throws(GRPCStatus) {
        guard let ledger = try hosted.records.ledger() else {
            throw GRPCStatus(.failedPrecondition, "refusing to start the server: \(host.name) has no membership ledger for \(cluster)")
        }
        guard let me = ledger.members.first(where: { $0.name == host.name }) else {
            throw refused("\(host.name) is not a member of \(cluster)")
        }
        if let foreign = try perform({ try ownershipMismatch(ledger) }) { throw refused(foreign) }
        let inventory = hosted.inventory
        let path = hostState.identityFile(cluster, inventory)
        let hasData = try hostState.exists(directories.data(cluster, inventory) + "/member")
        let token = try perform { try MemberIdentityFile.token(path) }
        if hasData, token != ledger.token, try !isOwn(ledger, me) {
            throw refused(
                "the data on \(host.name) belongs to another cluster or incarnation, or its owner is unknown; to quarantine "
                    + "it and resync from the other members: covey member rebuild \(host.name)")
        }
        if !hasData && me.wasStarted && ledger.state == .active {
            throw refused(
                "the data of \(host.name) (member \(me.id)) is missing; to resync from the other members: covey member "
                    + "rebuild \(host.name)"
            )
        }
        if token != ledger.token {
            try perform { () throws(PKIError) in
                if let slash = path.lastIndex(of: "/") { try PKIFileSystem.makeDirectories(String(path[..<slash]), mode: 0o755) }
                try MemberIdentityFile.write(path, cluster, host.name, token: ledger.token)
            }
        }
    }

    /// The data says this itself; the record beside it can be restored.
    private func isOwn(_ ledger: Ledger, _ me: Ledger.Member) throws(GRPCStatus) -> Bool {
        guard let owner = try perform({ try storedOwner() }) else { return false }
        return UInt64(ledger.clusterID, radix: 16) == owner.cluster.rawValue && UInt64(me.id, radix: 16) == owner.member.rawValue
    }

    private func refused(_ text: String) -> GRPCStatus {
        emit(.startRefused(text))
        return GRPCStatus(.failedPrecondition, text)
    }
}
