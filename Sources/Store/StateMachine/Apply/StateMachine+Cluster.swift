// Applies alarms, member attributes, the cluster version and downgrades. It also applies the two v2 API requests with which etcd 3.4 and
// 3.5 publish attributes and the cluster version (docs/spec/apply.md#cluster-metadata).

import Compatibility
import GRPC
import MVCC
import Primitives
import Protobuf

extension StateMachine {
    func applyAlarm(_ request: AlarmRequest, _ isAwaited: Bool, _ output: inout Bytes) -> ApplyResult.SideEffect {
        let alarm = Alarms.Alarm(member: request.memberID, type: request.alarm)
        let listed: [Alarms.Alarm]
        var effect = ApplyResult.SideEffect.none
        switch request.action {
        case .get:
            listed = alarms.list(request.alarm)
        case .activate:
            listed = alarms.activate(alarm, into: &kv.batch).map { [$0] } ?? []
            if !listed.isEmpty { effect = .alarmsChanged }
        case .deactivate:
            listed = alarms.deactivate(alarm, into: &kv.batch).map { [$0] } ?? []
            if !listed.isEmpty { effect = .alarmsChanged }
        default:
            listed = []
        }
        if isAwaited {
            let members = listed.map { AlarmMember(memberID: $0.member, alarm: $0.type) }
            AlarmResponse(header: responseHeader, alarms: members).append(to: &output)
        }
        return effect
    }

    func applyClusterVersion(_ text: String, index: LogIndex) throws(ApplyFailure) -> ApplyResult.SideEffect {
        guard let version = ClusterVersion(text) else { throw .halt(.undecodableEntry(index: index)) }
        guard version.release <= settings.serverVersion.release else {
            throw .halt(.clusterVersionAboveOwn(cluster: version, own: settings.serverVersion))
        }
        let former = membership.version
        membership.setVersion(version, into: &kv.batch)
        return .clusterVersionChanged(version, from: former)
    }

    func applyAttributes(of id: MemberID, name: String, clientURLs: [String]) -> ApplyResult.SideEffect {
        let isNew = membership.admitRefusedLearner(id, into: &kv.batch)
        // If the member was removed in the meantime, the entry is ignored, consistently on all members.
        _ = membership.publish(id, name: name, clientURLs: clientURLs, into: &kv.batch)
        guard isNew else { return .none }
        recordConfState()
        return .learnerAdmitted(id)
    }

    func applyDowngrade(_ request: MembershipPB.DowngradeInfoSetRequest) {
        let target = request.enabled ? request.ver : ""
        membership.setDowngrade(Membership.Downgrade(isEnabled: request.enabled, target: target), into: &kv.batch)
    }

    // MARK: v2 requests

    /// Applies a v2 API request. It may be the whole entry, as etcd writes it, or wrapped in an InternalRaftRequest.
    func applyLegacy(_ data: RawSpan, index: LogIndex) -> ApplyResult {
        guard let request = V2RequestEntry.request(in: data) else { return ApplyResult(effect: .halt(.undecodableEntry(index: index))) }
        var applied = ApplyResult(requestID: request.id)
        guard request.method == "PUT" else { return applied }
        if request.path == "/0/version" {
            do {
                applied.effect = try applyClusterVersion(request.val, index: index)
            } catch {
                switch error {
                case .halt(let reason): applied.effect = .halt(reason)
                case .failed(let reason): applied.outcome = .failed(reason)
                }
            }
        } else if let id = memberPublished(request.path) {
            var member = membership[id] ?? MemberRecord(id: id, peerURLs: [])
            guard member.publish(attributesJSON: Bytes(request.val.utf8)) else {
                return ApplyResult(requestID: request.id, effect: .halt(.undecodableEntry(index: index)))
            }
            applied.effect = applyAttributes(of: id, name: member.name, clientURLs: member.clientURLs)
        }
        // All other v2 requests come from v2 API clients and are ignored, because Covey does not store v2 keys.
        return applied
    }

    /// Reads the member's id from `/0/members/<id>/attributes`.
    func memberPublished(_ path: String) -> MemberID? {
        let parts = path.split(separator: "/", omittingEmptySubsequences: false)
        guard parts.count == 5, parts[0].isEmpty, parts[1] == "0", parts[2] == "members", parts[4] == "attributes"
        else { return nil }
        return MemberID(hexadecimal: parts[3])
    }
}

/// A v2 API log entry that publishes member attributes or the cluster version, as etcd 3.4 needs them. etcd 3.7 crashes on such entries, so
/// they are written only while the cluster may have a 3.4 member (`MembershipRequestEncoding`).
package struct V2RequestEntry {
    package let data: Bytes

    /// Whether a committed entry contains a v2 request, wrapped or not.
    package static func isLegacy(_ data: RawSpan) -> Bool {
        guard data.byteCount > 0 else { return false }
        guard let view = try? InternalRaftRequestView(decoding: data) else { return true }
        return view.kindField == RequestKind.legacy
    }

    /// Decodes the v2 request in an entry.
    static func request(in data: RawSpan) -> Request? {
        // Try the wrapped form first. A bare v2 request never decodes as a wrapped one, but a wrapped one may decode as a bare one.
        if let entry = try? InternalRaftRequest(decoding: data), case .v2(let wrapped)? = entry.kind { return wrapped }
        guard let bare = try? Request(decoding: data), !bare.method.isEmpty else { return nil }
        return bare
    }

    /// The key that a v2 API client changes with this entry; nil for other entries. Covey does not store v2 keys.
    package static func changedV2Key(in data: RawSpan) -> String? {
        guard isLegacy(data), let request = request(in: data), ["PUT", "POST", "DELETE"].contains(request.method) else { return nil }
        return request.path.hasPrefix("/1/") ? String(request.path.dropFirst(2)) : nil
    }

    package static func publish(requestID: UInt64, _ member: MemberRecord) -> V2RequestEntry {
        put(requestID, "/0/members/\(member.id)/attributes", String(decoding: member.attributesJSON, as: UTF8.self))
    }

    package static func clusterVersion(requestID: UInt64, _ version: ClusterVersion) -> V2RequestEntry {
        put(requestID, "/0/version", version.description)
    }

    private static func put(_ requestID: UInt64, _ path: String, _ value: String) -> V2RequestEntry {
        var request = Request()
        request.id = requestID
        request.method = "PUT"
        request.path = path
        request.val = value
        return V2RequestEntry(data: request.encoded())
    }
}
