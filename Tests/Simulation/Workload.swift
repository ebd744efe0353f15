// The background workload: puts and deletes, transactions, leases, compactions, users and permissions, alarms. No client waits for the
// responses, but the guarantees that they give are recorded.

import Compatibility
import MVCC
import Primitives
import Protobuf
import Raft
import Replica
import StateMachine

extension SimulatedCluster {
    func runBackgroundRequest() {
        guard !isOverloaded, now < plan.faultTime + 300_000 || random.chance(1, in: 4),
            let target = servingHosts.randomElement(using: &random)
        else { return }
        call(target) { self.sendBackgroundRequest(to: $0, $0.replica!.state) }
    }

    /// In some plans, members with slow disks replicate one entry at a time. More load than they can handle would starve the clients, and
    /// fail the liveness check without indicating a bug.
    private var isOverloaded: Bool {
        guard let node = leader?.node else { return false }
        return node.raft.lastIndex > node.raft.commitIndex + 20
    }

    private func sendBackgroundRequest(to server: SimulatedProcess, _ state: StateMachine) {
        // A full store refuses all writes, so it must not stay full.
        if !state.alarms.list().isEmpty, !isFaulty || random.chance(1, in: 4) {
            let requests = state.alarms.list().map { AlarmRequest(action: .deactivate, memberID: $0.member, alarm: $0.type) }
            for request in requests { server.call(RPC.Maintenance.alarm, request) }
            return
        }
        switch draw(0...99) {
        case 0..<10:
            let caller = SimulatedProcess.caller(random.chance(1, in: 4) ? "app" : "root")
            server.call(RPC.KV.put, PutRequest(key: someKey(), value: bigEndian(random.next())), as: caller)
        case 10..<20: putMany(0x62, lease: 0, on: server)
        case 20..<26: deleteRange(on: server)
        case 26..<34: server.call(RPC.KV.txn, transaction())
        case 34..<44: readRange(on: server)
        case 44..<50: grant(on: server)
        case 50..<58: if let lease = leases.ids.randomElement(using: &random) { putMany(0x6c, lease: lease.rawValue, on: server) }
        case 58..<76: if let lease = leases.kept(at: now).randomElement(using: &random) { renew(lease, on: server) }
        case 76..<80: revoke(on: server)
        case 80..<87:
            let revision = state.kv.currentRevision - Int64(draw(0...30))
            server.call(RPC.KV.compact, CompactionRequest(revision: revision, physical: random.chance(1, in: 2)))
        case 87..<93: if isFaulty, plan.usesAuth { changeUsers(on: server) }
        case 93..<96: server.call(RPC.Maintenance.defragment, DefragmentRequest())
        case 96: server.call(RPC.Maintenance.hashKV, HashKVRequest())
        case 97: server.call(RPC.KV.put, PutRequest(key: PrefixQuotas.rulePrefix + [0x62], value: Bytes("\(draw(300...100_000))".utf8)))
        case 98:
            let version = ClusterVersion("3.\(draw(5...6)).0")!
            server.replica!.proposals.add(.normal, .discard) { V2RequestEntry.clusterVersion(requestID: $0, version).data }
        default: server.call(RPC.Lease.leaseLeases, LeaseLeasesRequest())
        }
    }

    private func putMany(_ prefix: UInt8, lease: Int64, on server: SimulatedProcess) {
        let first = UInt8(draw(0x30...0x48))
        let puts = (first...first + UInt8(draw(0...7))).map { PutRequest(key: [prefix, $0], value: bigEndian(newID()), lease: lease) }
        server.call(RPC.KV.txn, TxnRequest(success: puts.map { RequestOp(request: .requestPut($0)) }))
    }

    /// A range must be exactly the state at its revision, whatever happens while its chunks are read.
    private func readRange(on server: SimulatedProcess) {
        let revision = random.chance(1, in: 3) ? max(0, server.replica!.state.kv.currentRevision - Int64(draw(0...10))) : 0
        let request = RangeRequest(key: [0x62], rangeEnd: [0x6d], revision: revision, serializable: random.chance(1, in: 2))
        server.call(RPC.KV.range, request) { [self] (response: RangeResponse) in
            summary.count(.rangeReads)
            check(
                response.kvs, count: response.count, request.key, request.rangeEnd, at: revision > 0 ? revision : response.header!.revision)
        }
    }

    private func deleteRange(on server: SimulatedProcess) {
        let request = DeleteRangeRequest(key: someKey(), rangeEnd: someKey(), prevKv: true)
        server.call(RPC.KV.deleteRange, request) { [self] (response: DeleteRangeResponse) in
            let before = response.header!.revision - min(1, response.deleted)
            check(response.prevKvs, count: response.deleted, request.key, request.rangeEnd, at: before)
        }
        soon(readRange)
    }

    private func check(_ pairs: [KeyValue], count: Int64, _ key: Bytes, _ end: Bytes, at revision: Int64) {
        let expected = history.pairs(at: revision) { !$0.key.lexicographicallyPrecedes(key) && $0.key.lexicographicallyPrecedes(end) }
        guard pairs != expected || count != expected.count else { return }
        fail("a range at revision \(revision) has \(count) keys \(pairs.map(\.key)), but should have \(expected.map(\.key))")
    }

    /// Calls some member at about the time at which it applies a request that was just sent.
    private func soon(_ body: @escaping (SimulatedProcess) -> Void) {
        guard let target = servingHosts.randomElement(using: &random) else { return }
        schedule(at: now + draw(1...2 * plan.delayMax + plan.syncMax)) { self.call(target, body) }
    }

    private func someKey() -> Bytes { [0x62, UInt8.random(in: 0x30..<0x50, using: &random)] }

    private func transaction() -> TxnRequest {
        let (first, second, third) = (someKey(), someKey(), someKey())
        func put(_ key: Bytes) -> RequestOp { RequestOp(request: .requestPut(PutRequest(key: key, value: [1], prevKv: true))) }
        var success = [put(first), RequestOp(request: .requestRange(RangeRequest(key: [0x62], rangeEnd: [0x63], limit: 5)))]
        if second != first { success.append(put(second)) }
        if third != first, third != second { success.append(RequestOp(request: .requestDeleteRange(DeleteRangeRequest(key: third)))) }
        let inner = TxnRequest(
            compare: [Compare(result: .equal, target: .lease, key: second, targetUnion: .lease(0))], success: [put(second)],
            failure: [put(third)])
        return TxnRequest(
            compare: [
                Compare(
                    result: .greater, target: .version, key: first, targetUnion: .version(1), rangeEnd: random.chance(1, in: 2) ? third : []
                )
            ], success: success,
            failure: [RequestOp(request: .requestTxn(inner))])
    }

    // MARK: - Leases

    private func grant(on server: SimulatedProcess) {
        guard leases.ids.count < 8 else { return }
        let asked = now
        server.call(RPC.Lease.leaseGrant, LeaseGrantRequest(ttl: Int64(draw(1...2)))) { [self] (response: LeaseGrantResponse) in
            let lease = LeaseID(response.id)
            leases.guarantee(lease, ttl: response.ttl, since: asked, now: now)
            leases.keep(lease, until: now + draw(0...2_000_000))
            renewAnywhere(lease)
        }
    }

    private func revoke(on server: SimulatedProcess) {
        guard let lease = leases.ids.randomElement(using: &random) else { return }
        leases.revoke(lease)
        server.call(RPC.Lease.leaseRevoke, LeaseRevokeRequest(id: lease.rawValue).encoded()) { _ in self.renewAnywhere(lease) }
        for _ in 0..<3 { soon { self.listKeys(lease, on: $0) } }
    }

    /// Right after a grant or a revocation, another member may not have applied it yet.
    private func renewAnywhere(_ lease: LeaseID) {
        guard let target = servingHosts.randomElement(using: &random) else { return }
        schedule(at: now + 1) { self.call(target) { self.renew(lease, on: $0) } }
    }

    // MARK: - Users

    private func changeUsers(on server: SimulatedProcess) {
        leases.isAuthUsed = true
        let keys = Permission(permType: .readwrite, key: [0x62], rangeEnd: [0x63])
        let user: ByteString = server.replica!.state.auth.isEnabled ? "app" : "root"
        switch draw(0...9) {
        case 0..<5:
            server.call(RPC.Auth.userAdd, AuthUserAddRequest(name: user, password: user).encoded()) { [self] _ in
                call(server.host.id) { server in
                    server.call(RPC.Auth.roleAdd, AuthRoleAddRequest(name: user))
                    server.call(RPC.Auth.roleGrantPermission, AuthRoleGrantPermissionRequest(name: user, perm: keys))
                    server.call(RPC.Auth.userGrantRole, AuthUserGrantRoleRequest(user: user, role: user))
                    server.call(RPC.Auth.authEnable, AuthEnableRequest())
                }
            }
        case 5:
            server.call(RPC.Auth.roleRevokePermission, AuthRoleRevokePermissionRequest(role: "app", key: keys.key, rangeEnd: keys.rangeEnd))
        case 6: server.call(RPC.Auth.userDelete, AuthUserDeleteRequest(name: "app"))
        case 7: server.call(RPC.Auth.authDisable, AuthDisableRequest())
        default:
            server.call(RPC.Auth.authenticate, AuthenticateRequest(name: "root", password: "root")) {
                [self] (response: AuthenticateResponse) in
                var caller = Caller()
                caller.token = Bytes(response.token.utf8)
                soon { [self] in $0.call(RPC.KV.put, PutRequest(key: someKey(), value: [3]), as: caller) }
            }
        }
    }
}
