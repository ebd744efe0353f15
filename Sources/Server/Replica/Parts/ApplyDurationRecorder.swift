// Measures how long entries take to apply, by kind of request, and how long their clients waited. The clock is read once for each
// entry, because one ends where the next begins.

import Linux
import Primitives
import Protobuf
import StateMachine
import Telemetry

final class ApplyDurationRecorder {
    private typealias Histograms = (apply: Histogram, request: Histogram)

    private let family: LabelledMetric<Histogram>
    private let requests: LabelledMetric<Histogram>
    /// Cached histograms for the frequent request kinds, two per kind: failed and succeeded.
    private var frequent: [Histograms?]
    /// When the last entry was applied.
    private(set) var mark: UInt64 = 0

    private static let frequentKinds = 16

    init(_ families: EtcdServerMetrics) {
        family = families.applyDurationSeconds
        requests = families.requestDurationSeconds
        frequent = [Histograms?](repeating: nil, count: 2 * ApplyDurationRecorder.frequentKinds)
    }

    func begin() { mark = Clock.monotonic() }

    /// Records that an entry of `kind` was applied whose caller has waited since `asked`. Returns how long it took.
    func applied(_ kind: UInt32, _ data: Bytes, ok: Bool, asked: UInt64?) -> UInt64 {
        let now = Clock.monotonic()
        let took = now &- mark
        mark = now
        guard kind != RequestKind.legacy else {
            family("v2", ApplyDurationRecorder.legacyMethod(data), "\(ok)").observe(nanoseconds: took)
            return took
        }
        let times = times(kind, ok)
        times.apply.observe(nanoseconds: took)
        if let asked { times.request.observe(nanoseconds: now &- asked) }
        return took
    }

    private func times(_ kind: UInt32, _ ok: Bool) -> Histograms {
        let isFrequent = kind < ApplyDurationRecorder.frequentKinds
        let place = 2 * Int(kind) + (ok ? 1 : 0)
        if isFrequent, let known = frequent[place] { return known }
        let name = ApplyDurationRecorder.name(of: kind)
        let times = (family("v3", name, "\(ok)"), requests(name, "\(ok)"))
        if isFrequent { frequent[place] = times }
        return times
    }

    /// The method label of a v2 request. etcd still uses these to publish a member's name and the cluster version.
    private static func legacyMethod(_ data: Bytes) -> String {
        var method = (try? Request(decoding: data.rawSpan))?.method ?? ""
        if method.isEmpty, let entry = try? InternalRaftRequest(decoding: data.rawSpan), case .v2(let wrapped)? = entry.kind {
            method = wrapped.method
        }
        return ["POST", "PUT", "DELETE", "QGET", "SYNC"].contains(method) ? method : "unknown"
    }

    static func name(of kind: UInt32) -> String { names[kind] ?? "unknown" }

    private static let names: [UInt32: String] = [
        RequestKind.range: "Range", RequestKind.put: "Put", RequestKind.deleteRange: "DeleteRange", RequestKind.txn: "Txn",
        RequestKind.compaction: "Compaction", RequestKind.leaseGrant: "LeaseGrant", RequestKind.leaseRevoke: "LeaseRevoke",
        RequestKind.alarm: "Alarm", RequestKind.leaseCheckpoint: "LeaseCheckpoint", RequestKind.authEnable: "AuthEnable",
        RequestKind.authDisable: "AuthDisable", RequestKind.authenticate: "Authenticate", RequestKind.userAdd: "AuthUserAdd",
        RequestKind.userDelete: "AuthUserDelete", RequestKind.userGet: "AuthUserGet",
        RequestKind.userChangePassword: "AuthUserChangePassword", RequestKind.userGrantRole: "AuthUserGrantRole",
        RequestKind.userRevokeRole: "AuthUserRevokeRole", RequestKind.userList: "AuthUserList",
        RequestKind.roleList: "AuthRoleList", RequestKind.roleAdd: "AuthRoleAdd", RequestKind.roleDelete: "AuthRoleDelete",
        RequestKind.roleGet: "AuthRoleGet", RequestKind.roleGrantPermission: "AuthRoleGrantPermission",
        RequestKind.roleRevokePermission: "AuthRoleRevokePermission", RequestKind.clusterVersionSet: "ClusterVersionSet",
        RequestKind.memberAttributesSet: "ClusterMemberAttrSet", RequestKind.downgradeInfoSet: "DowngradeInfoSet",
    ]
}
