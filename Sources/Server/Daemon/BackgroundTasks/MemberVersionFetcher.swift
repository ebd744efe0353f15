// Fetches every member's version with GET /version on its peer URLs. The version of an unreachable member is nil.

import Compatibility
import JSON
import RaftTransport
import Replica
import StateMachine

package final class MemberVersionFetcher {
    private static let timeout: UInt64 = 5_000_000_000

    private let member: Replica
    /// Logs members that cannot be reached.
    private let report: (String, [(String, String)]) -> Void

    package init(_ member: Replica, report: @escaping (String, [(String, String)]) -> Void) {
        self.member = member
        self.report = report
    }

    /// The versions of all members including this one, in no particular order. `undecided` is called first, for each member that knows no
    /// cluster version.
    package func fetch(undecided: @escaping () -> Void = {}, _ done: @escaping ([ClusterVersion?]) -> Void) {
        let members = member.state.membership.members
        var versions: [ClusterVersion?] = []
        func responded(_ version: ClusterVersion?) {
            versions.append(version)
            if versions.count == members.count { done(versions) }
        }
        for other in members {
            guard other.id != member.identity.member, let transport = member.transport else {
                responded(member.compatibilityVersion.release)
                continue
            }
            transport.fetch(PeerRequest(other.peerURLs, "/version", timeout: MemberVersionFetcher.timeout)) { [report] result in
                if case .failure(let failure) = result {
                    report("failed to reach the peer URL", [("remote-member-id", "\(other.id)"), ("error", "\(failure)")])
                }
                // A failed request has already been reported.
                guard let response = try? result.get(), let version = Self.version("etcdserver", in: response) else {
                    return responded(nil)
                }
                if Self.version("etcdcluster", in: response) == nil { undecided() }
                responded(version)
            }
        }
    }

    /// Parses the field `name` ("etcdserver" or "etcdcluster") of a GET /version response.
    static func version(_ name: String, in response: PeerResponse) -> ClusterVersion? {
        guard response.status == 200, let object = try? JSONValue(parsing: response.body) else { return nil }
        return object[name]?.string.flatMap { ClusterVersion($0) }
    }
}
