// The encoding of member attributes and cluster versions in the log. There are two, and each crashes members of some releases, again at
// every restart because the entry stays in the log:
//
//     requests (kinds 1300 to 1302)   a member of 3.4 stops
//     legacy   (PUT /0/...)           a member of 3.7 stops, unless a snapshot covers the entry
//
// The older form is therefore written only while a member of 3.4 is or may be in the cluster.

import Compatibility
import Primitives
import Protobuf

package enum MembershipRequestEncoding: Equatable, Sendable {
    case requests, legacy

    /// Chooses the encoding that all members can read. `members` has each member's version, or nil if it does not respond. Returns nil if
    /// that cannot be decided yet; the caller then retries.
    package static func needed(cluster: ClusterVersion?, members: [ClusterVersion?]) -> MembershipRequestEncoding? {
        if let cluster, cluster.supportsV3MembershipRequests { return .requests }
        if members.contains(where: { $0.map { !$0.supportsV3MembershipRequests } ?? false }) { return .legacy }
        if !members.contains(nil) { return .requests }
        // A new cluster stays at version 3.0 until all members have responded. Any other version below 3.5 means that an old member exists.
        if let cluster, cluster > ClusterVersion(3, 0) { return .legacy }
        return nil
    }
}
