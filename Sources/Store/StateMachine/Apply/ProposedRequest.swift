// Requests that are safe to propose. Every member must apply every log entry, so one undecodable entry would stop the whole cluster. A
// client's bytes are therefore never proposed unchecked, but only as
//
//     a message     that was decoded and re-encoded for the log, which drops unknown fields;
//     a view        whose checks have read every byte. Puts and transactions use this, and are copied only once.
//
// Proposals forwarded by other members must pass `StateMachine.canApply` at the leader.

import GRPC
import MVCC
import Primitives
import Protobuf

/// A protobuf request that can be proposed to Raft. `requestKind` is its field number in InternalRaftRequest.
package protocol ProposableRequest: WireMessage {
    static var requestKind: UInt32 { get }
}

extension CompactionRequest: ProposableRequest { package static var requestKind: UInt32 { RequestKind.compaction } }
extension LeaseGrantRequest: ProposableRequest { package static var requestKind: UInt32 { RequestKind.leaseGrant } }
extension LeaseRevokeRequest: ProposableRequest { package static var requestKind: UInt32 { RequestKind.leaseRevoke } }
extension LeaseCheckpointRequest: ProposableRequest { package static var requestKind: UInt32 { RequestKind.leaseCheckpoint } }
extension AlarmRequest: ProposableRequest { package static var requestKind: UInt32 { RequestKind.alarm } }
extension AuthEnableRequest: ProposableRequest { package static var requestKind: UInt32 { RequestKind.authEnable } }
extension AuthDisableRequest: ProposableRequest { package static var requestKind: UInt32 { RequestKind.authDisable } }
extension AuthStatusRequest: ProposableRequest { package static var requestKind: UInt32 { RequestKind.authStatus } }
extension InternalAuthenticateRequest: ProposableRequest { package static var requestKind: UInt32 { RequestKind.authenticate } }
extension AuthUserAddRequest: ProposableRequest { package static var requestKind: UInt32 { RequestKind.userAdd } }
extension AuthUserDeleteRequest: ProposableRequest { package static var requestKind: UInt32 { RequestKind.userDelete } }
extension AuthUserGetRequest: ProposableRequest { package static var requestKind: UInt32 { RequestKind.userGet } }
extension AuthUserChangePasswordRequest: ProposableRequest {
    package static var requestKind: UInt32 { RequestKind.userChangePassword }
}
extension AuthUserGrantRoleRequest: ProposableRequest { package static var requestKind: UInt32 { RequestKind.userGrantRole } }
extension AuthUserRevokeRoleRequest: ProposableRequest { package static var requestKind: UInt32 { RequestKind.userRevokeRole } }
extension AuthUserListRequest: ProposableRequest { package static var requestKind: UInt32 { RequestKind.userList } }
extension AuthRoleListRequest: ProposableRequest { package static var requestKind: UInt32 { RequestKind.roleList } }
extension AuthRoleAddRequest: ProposableRequest { package static var requestKind: UInt32 { RequestKind.roleAdd } }
extension AuthRoleDeleteRequest: ProposableRequest { package static var requestKind: UInt32 { RequestKind.roleDelete } }
extension AuthRoleGetRequest: ProposableRequest { package static var requestKind: UInt32 { RequestKind.roleGet } }
extension AuthRoleGrantPermissionRequest: ProposableRequest {
    package static var requestKind: UInt32 { RequestKind.roleGrantPermission }
}
extension AuthRoleRevokePermissionRequest: ProposableRequest {
    package static var requestKind: UInt32 { RequestKind.roleRevokePermission }
}
extension MembershipPB.ClusterVersionSetRequest: ProposableRequest {
    package static var requestKind: UInt32 { RequestKind.clusterVersionSet }
}
extension MembershipPB.ClusterMemberAttrSetRequest: ProposableRequest {
    package static var requestKind: UInt32 { RequestKind.memberAttributesSet }
}
extension MembershipPB.DowngradeInfoSetRequest: ProposableRequest {
    package static var requestKind: UInt32 { RequestKind.downgradeInfoSet }
}
extension DowngradeVersionTestRequest: ProposableRequest {
    package static var requestKind: UInt32 { RequestKind.downgradeVersionTest }
}

/// An encoded request that has passed validation. Only `CheckedPut`, `CheckedDelete` and `CheckedTxn` can create one.
package struct CheckedRequest: ~Escapable {
    package let kind: UInt32
    private let message: RawSpan
    /// Whether the request contains only known fields, so that the log can store it unchanged.
    private let isExact: Bool

    @_lifetime(copy message)
    fileprivate init(_ kind: UInt32, _ message: RawSpan, isExact: Bool) {
        self.kind = kind
        self.message = message
        self.isExact = isExact
    }

    /// Calls `body` with the bytes to propose: the client's own, or a re-encoded copy if they had unknown fields.
    package func withBody<Result>(_ body: (RawSpan) -> Result) -> Result {
        if isExact { return body(message) }
        let plain = kind == RequestKind.put ? encoded(PutRequest.self) : encoded(DeleteRangeRequest.self)
        return body(plain.rawSpan)
    }

    private func encoded<Message: WireMessage>(_ type: Message.Type) -> Bytes {
        do throws(WireError) { return try type.init(decoding: message).encoded() } catch {
            unreachable("\(type.descriptor.name) was read before: \(error)")
        }
    }
}

package struct CheckedPut: ~Escapable {
    package let request: PutRequestView
    package let checked: CheckedRequest

    @_lifetime(copy message)
    package init(_ message: RawSpan) throws(GRPCStatus) {
        do throws(WireError) { request = try PutRequestView(decoding: message) } catch { throw EtcdError.undecodableRequest("\(error)") }
        try RequestChecks.put(request)
        checked = CheckedRequest(RequestKind.put, message, isExact: request.encodedSize == message.byteCount)
    }
}

package struct CheckedDelete: ~Escapable {
    package let request: DeleteRangeRequestView
    package let checked: CheckedRequest

    @_lifetime(copy message)
    package init(_ message: RawSpan) throws(GRPCStatus) {
        do throws(WireError) { request = try DeleteRangeRequestView(decoding: message) } catch {
            throw EtcdError.undecodableRequest("\(error)")
        }
        try RequestChecks.deleteRange(request)
        checked = CheckedRequest(RequestKind.deleteRange, message, isExact: request.encodedSize == message.byteCount)
    }
}

package struct CheckedTxn: ~Escapable {
    package let facts: TxnSummary
    package let checked: CheckedRequest

    /// Validates a transaction. Returns nil if it has unknown or redundant fields; the caller must then re-encode it and validate it again,
    /// because re-encoding may change its meaning.
    @_lifetime(copy message)
    package init?(_ message: RawSpan, operationsMax: Int) throws(GRPCStatus) {
        facts = try RequestChecks.txn(message, operationsMax: operationsMax)
        guard facts.isExact else { return nil }
        checked = CheckedRequest(RequestKind.txn, message, isExact: true)
    }
}
