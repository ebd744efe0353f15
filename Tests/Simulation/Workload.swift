// The background workload: puts and deletes, transactions, leases, compactions, users and permissions, alarms. No client waits for the
// responses, but the guarantees that they give are recorded.

import MVCC
import Primitives
import Protobuf
import Raft
import StateMachine

extension SimulatedCluster {
    func runBackgroundRequest() {
        schedule(
            after: Int.random(in: plan.backgroundRequestEvery / 2...plan.backgroundRequestEvery * 2, using: &random), .backgroundRequest)
        guard !isOverloaded, let target = servingHosts.randomElement(using: &random) else { return }
        call(target) { [unowned self] host in sendBackgroundRequest(on: host, host.node!.state) }
    }

    /// In some plans, members with slow disks replicate one entry at a time. More load than they can handle would starve the clients, and
    /// fail the liveness check without indicating a bug.
    private var isOverloaded: Bool {
        guard let node = leader?.node else { return false }
        return node.raft.lastIndex > node.raft.commitIndex + 20
    }

    private func sendBackgroundRequest(on host: SimulatedHost, _ state: StateMachine) {
        // A full store refuses all writes, so it must not stay full.
        if let alarm = state.alarms.list().first, !isFaulty || random.chance(1, in: 8) {
            return submit(host, LogRequest(AlarmRequest(action: .deactivate, memberID: alarm.member, alarm: alarm.type)))
        }
        switch Int.random(in: 0..<100, using: &random) {
        case 0..<28:
            submit(host, .put(PutRequest(key: someKey(), value: bigEndian(random.next()))), as: random.chance(1, in: 4) ? "app" : "root")
        case 28..<34: submit(host, .delete(DeleteRangeRequest(key: someKey(), rangeEnd: someKey(), prevKv: true)))
        case 34..<42: submit(host, transaction())
        case 42..<48: grant(host)
        case 48..<62: attach(host)
        case 62..<82: if let lease = leases.kept(at: now).randomElement(using: &random) { renew(lease, on: host, asked: now) }
        case 82..<84: revoke(host)
        case 84..<90:
            submit(host, LogRequest(CompactionRequest(revision: state.kv.currentRevision - Int64.random(in: 0...30, using: &random))))
        case 90..<98: if isFaulty { submit(host, randomAuthRequest()) }
        default: if isFaulty { submit(host, LogRequest(AlarmRequest(action: .activate, memberID: host.id.rawValue, alarm: .nospace))) }
        }
    }

    private func submit(
        _ host: SimulatedHost, _ request: LogRequest, as user: String = "root", _ done: @escaping (ProposalResult) -> Void = { _ in }
    ) {
        host.submit(request, id: newID(), as: user, done)
    }

    private func someKey() -> Bytes { [0x62, UInt8.random(in: 0x30..<0x50, using: &random)] }

    private func transaction() -> LogRequest {
        let (first, second, third) = (someKey(), someKey(), someKey())
        func put(_ key: Bytes) -> RequestOp { RequestOp(request: .requestPut(PutRequest(key: key, value: [1], prevKv: true))) }
        var success = [put(first), RequestOp(request: .requestRange(RangeRequest(key: [0x62], rangeEnd: [0x63], limit: 5)))]
        if second != first { success.append(put(second)) }
        if third != first, third != second { success.append(RequestOp(request: .requestDeleteRange(DeleteRangeRequest(key: third)))) }
        let inner = TxnRequest(
            compare: [Compare(result: .equal, target: .lease, key: second, targetUnion: .lease(0))], success: [put(second)],
            failure: [put(third)])
        return .txn(
            TxnRequest(
                compare: [Compare(result: .greater, target: .version, key: first, targetUnion: .version(1))], success: success,
                failure: [RequestOp(request: .requestTxn(inner))]))
    }

    // MARK: - Leases

    private func grant(_ host: SimulatedHost) {
        guard leases.ids.count < 8 else { return }
        let lease = LeaseID(Int64(newID()))
        let (ttl, asked) = (Int64.random(in: 1...2, using: &random), now)
        submit(host, LogRequest(LeaseGrantRequest(ttl: ttl, id: lease.rawValue))) { [unowned self] reply in
            guard case .done(let bytes) = reply, let response = try? LeaseGrantResponse(decoding: bytes) else { return }
            leases.guarantee(lease, ttl: response.ttl, since: asked, now: now)
            leases.keep(lease, until: now + Int.random(in: 0...2_000_000, using: &random))
            renewAnywhere(lease)
        }
    }

    private func attach(_ host: SimulatedHost) {
        guard let lease = leases.ids.randomElement(using: &random) else { return }
        submit(host, .put(PutRequest(key: [0x6c, UInt8.random(in: 0x30..<0x40, using: &random)], value: [2], lease: lease.rawValue)))
    }

    private func revoke(_ host: SimulatedHost) {
        guard let lease = leases.ids.randomElement(using: &random) else { return }
        leases.revoke(lease)
        submit(host, LogRequest(LeaseRevokeRequest(id: lease.rawValue))) { [unowned self] _ in renewAnywhere(lease) }
    }

    /// Right after a grant or a revocation, another member may not have applied it yet.
    private func renewAnywhere(_ lease: LeaseID) {
        guard let target = servingHosts.randomElement(using: &random) else { return }
        call(target, after: 1) { [unowned self] host in renew(lease, on: host, asked: now) }
    }

    // MARK: - Users

    private func randomAuthRequest() -> LogRequest {
        let keys = Permission(permType: .readwrite, key: [0x62], rangeEnd: [0x63])
        switch Int.random(in: 0..<10, using: &random) {
        case 0: return LogRequest(AuthUserAddRequest(name: "root", hashedPassword: "cm9vdA=="))
        case 1: return LogRequest(AuthUserGrantRoleRequest(user: "root", role: "root"))
        case 2: return LogRequest(AuthRoleAddRequest(name: "app"))
        case 3: return LogRequest(AuthRoleGrantPermissionRequest(name: "app", perm: keys))
        case 4: return LogRequest(AuthUserAddRequest(name: "app", hashedPassword: "YXBw"))
        case 5: return LogRequest(AuthUserGrantRoleRequest(user: "app", role: "app"))
        case 6: return LogRequest(AuthRoleRevokePermissionRequest(role: "app", key: keys.key, rangeEnd: keys.rangeEnd))
        case 7: return LogRequest(AuthUserDeleteRequest(name: "app"))
        case 8: return LogRequest(AuthEnableRequest())
        default: return LogRequest(AuthDisableRequest())
        }
    }
}
