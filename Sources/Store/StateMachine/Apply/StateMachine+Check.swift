// Lets the leader check that a forwarded proposal can be applied, before appending it to the log. The follower that forwarded it may be an
// etcd that validates differently, and a committed entry cannot be taken back.

import Compatibility
import GRPC
import MVCC
import Primitives
import Protobuf

extension StateMachine {
    /// Whether every member can apply this entry. False if it would stop a Covey member, or crash an etcd of any supported release.
    package func canApply(_ data: RawSpan) -> Bool {
        guard data.byteCount > 0, let entry = try? InternalRaftRequestView(decoding: data), entry.kindField != RequestKind.legacy
        else { return canApplyLegacy(data) }
        // Require a header, because etcd dereferences it without checking that it exists.
        guard entry.hasHeader, entry.requestID != 0 else { return false }
        switch entry.kindField {
        case RequestKind.put: return (try? PutRequestView(decoding: entry.body)) != nil
        case RequestKind.txn: return TxnValidator.isApplicable(entry.body)
        case RequestKind.deleteRange: return (try? DeleteRangeRequestView(decoding: entry.body)) != nil
        case RequestKind.range: return (try? RangeRequestView(decoding: entry.body)) != nil
        case RequestKind.alarm: return (try? AlarmRequest(decoding: entry.body))?.isValidOperation ?? false
        case RequestKind.clusterVersionSet:
            guard let request = try? MembershipPB.ClusterVersionSetRequest(decoding: entry.body) else { return false }
            return supportsClusterVersion(to: request.ver)
        case RequestKind.memberAttributesSet:
            guard let request = try? MembershipPB.ClusterMemberAttrSetRequest(decoding: entry.body) else { return false }
            return isKnown(MemberID(request.memberID))
        default:
            guard let type = StateMachine.loggedMessages[entry.kindField] else { return false }
            return (try? type.init(decoding: entry.body)) != nil
        }
    }

    package func canApplyMembershipChange(_ data: RawSpan) -> Bool {
        guard let entry = try? RaftPB.ConfChange(decoding: data) else { return false }
        return Membership.Change(kind: entry.type.rawValue, node: MemberID(entry.nodeId), context: entry.context ?? []) != nil
    }

    private func canApplyLegacy(_ data: RawSpan) -> Bool {
        guard let request = V2RequestEntry.request(in: data) else { return false }
        if request.method == "PUT", request.path == "/0/version" { return supportsClusterVersion(to: request.val) }
        guard request.method == "PUT", let id = memberPublished(request.path) else { return true }
        var member = MemberRecord(id: id, peerURLs: [])
        return isKnown(id) && member.publish(attributesJSON: Bytes(request.val.utf8))
    }

    /// Whether `id` is a current or removed member. etcd crashes on an entry that publishes the attributes of any other.
    private func isKnown(_ id: MemberID) -> Bool { membership[id] != nil || membership.removed.contains(id) }

    private func supportsClusterVersion(to text: String) -> Bool {
        guard let version = ClusterVersion(text) else { return false }
        return version.release <= settings.serverVersion.release
    }

    /// The request types that `canApply` validates by just decoding them, keyed by their field number in InternalRaftRequest.
    static let loggedMessages: [UInt32: any ProposableRequest.Type] = {
        let types: [any ProposableRequest.Type] = [
            CompactionRequest.self, LeaseGrantRequest.self, LeaseRevokeRequest.self, LeaseCheckpointRequest.self,
            AlarmRequest.self, AuthEnableRequest.self, AuthDisableRequest.self, AuthStatusRequest.self,
            InternalAuthenticateRequest.self, AuthUserAddRequest.self, AuthUserDeleteRequest.self, AuthUserGetRequest.self,
            AuthUserChangePasswordRequest.self, AuthUserGrantRoleRequest.self, AuthUserRevokeRoleRequest.self,
            AuthUserListRequest.self, AuthRoleListRequest.self, AuthRoleAddRequest.self, AuthRoleDeleteRequest.self,
            AuthRoleGetRequest.self, AuthRoleGrantPermissionRequest.self, AuthRoleRevokePermissionRequest.self,
            MembershipPB.ClusterMemberAttrSetRequest.self, MembershipPB.DowngradeInfoSetRequest.self,
            DowngradeVersionTestRequest.self,
        ]
        return Dictionary(uniqueKeysWithValues: types.map { ($0.requestKind, $0) })
    }()
}
