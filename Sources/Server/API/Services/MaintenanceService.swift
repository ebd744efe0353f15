// Maintenance requests: alarms, status, hashes, snapshots and versions.

import Compatibility
import GRPC
import Linux
import MVCC
import Primitives
import Protobuf
import Replica
import StateMachine
import Telemetry
import Transport

package final class MaintenanceService {
    private let member: Replica
    private let scans: Worker
    /// Separate from `scans`, because preparing an image reads the whole store, which may take minutes.
    private let snapshots = Worker(name: "snapshots")
    private var hashCount = 0
    private static let hashesMax = 1_000

    init(member: Replica, scans: Worker) {
        self.member = member
        self.scans = scans
    }

    private var state: StateMachine { member.state }

    func register(in methods: MethodTable) {
        methods.add("/etcdserverpb.Maintenance/Alarm", for: .user, AlarmRequest.self) {
            [unowned self] (identity, request, reply) throws(GRPCStatus) in
            if request.action != .get { try state.auth.checkAdmin(identity) }
            // An alarm request without a member and a type has no effect in any release, and would crash a 3.4 member.
            guard request.isValidOperation else { return member.respond(reply, with: AlarmResponse(header: state.responseHeader)) }
            member.proposals.add(request, identity: identity, reply)
        }
        methods.add("/etcdserverpb.Maintenance/Status", for: .user, StatusRequest.self) {
            [unowned self] (_, _, reply) throws(GRPCStatus) in
            member.respond(reply, with: status())
        }
        methods.add("/etcdserverpb.Maintenance/Defragment", for: .administrator, DefragmentRequest.self) {
            [unowned self] (_, _, reply) throws(GRPCStatus) in
            member.maintenance.defragment { [unowned self] error in
                member.respond(reply, error.map { .failure(GRPCStatus(.unknown, "\($0)")) } ?? .success(DefragmentResponse().encoded()))
            }
        }
        methods.add("/etcdserverpb.Maintenance/Hash", for: .administrator, HashRequest.self) {
            [unowned self] (_, _, reply) throws(GRPCStatus) in
            let times = member.families?.mvcc.hashDurationSeconds
            hash(0, times, reply) { [unowned self] result in
                HashResponse(header: state.responseHeader, hash: result.hash).encoded()
            }
        }
        methods.add("/etcdserverpb.Maintenance/HashKV", for: .administrator, HashKVRequest.self) {
            [unowned self] (_, request, reply) throws(GRPCStatus) in
            let times = member.families?.mvcc.hashRevDurationSeconds
            hash(request.revision, times, reply) { [unowned self] result in
                HashKVResponse(
                    header: state.responseHeader, hash: result.hash, compactRevision: result.compactRevision,
                    hashRevision: result.revision
                ).encoded()
            }
        }
        methods.add("/etcdserverpb.Maintenance/MoveLeader", for: .administrator, MoveLeaderRequest.self) {
            [unowned self] (_, request, reply) throws(GRPCStatus) in
            guard member.raft.isLeader else { throw EtcdError.notLeader }
            guard let target = state.membership[MemberID(request.targetID)], !target.isLearner else {
                throw EtcdError.badLeaderTransferee
            }
            guard target.id != member.identity.member else { return member.respond(reply, with: MoveLeaderResponse()) }
            let member = member
            member.leadership.transfer(to: target.id, timeout: member.settings.requestTimeout, until: { member.raft.leader == target.id }) {
                member.respond(reply, $0 ? .success(MoveLeaderResponse().encoded()) : .failure(EtcdError.timeoutLeaderTransfer))
            }
        }
        methods.add("/etcdserverpb.Maintenance/Downgrade", for: .administrator, DowngradeRequest.self, freshness: .linearizable) {
            [unowned self] (_, request, reply) throws(GRPCStatus) in
            try downgrade(request, reply)
        }
        methods.add(stream: "/etcdserverpb.Maintenance/Snapshot") { [unowned self] caller, outlet in
            SnapshotStream(member, snapshots, caller, outlet)
        }
    }

    /// The JSON body of GET /version: the server, cluster and storage versions.
    package var versions: String {
        let cluster = state.membership.version.map { "\($0)" } ?? "not_decided"
        let storage = member.compatibilityVersion.hasStorageVersion ? ",\"storage\":\"\(storageVersion ?? "unknown")\"" : ""
        return "{\"etcdserver\":\"\(member.serverVersion)\",\"etcdcluster\":\"\(cluster)\"\(storage)}"
    }

    /// The storage version, derived from the cluster version. Releases up to 3.5 have no storage version, and are reported as 3.5.
    var storageVersion: String? { state.membership.version.map { "\($0.storageVersion ?? CompatibilityVersion.v3_5.version)" } }

    func status() -> StatusResponse {
        var response = StatusResponse()
        response.header = state.responseHeader
        response.version = member.serverVersion
        response.dbSize = Int64(member.store.allocatedBytes)
        response.dbSizeInUse = Int64(member.store.usedBytes)
        response.leader = member.raft.leader.rawValue
        response.isLearner = member.raft.isLearner
        response.raftIndex = member.raft.commitIndex
        response.raftTerm = member.raft.term
        response.raftAppliedIndex = state.appliedIndex
        response.errors =
            (member.hasLeader ? [] : [EtcdError.noLeader.message])
            + state.alarms.list().map { alarm in
                "memberID:\(alarm.member) alarm:\(alarm.type == .nospace ? "NOSPACE" : alarm.type == .corrupt ? "CORRUPT" : "NONE") "
            }
        if let problem = member.stalls.problem { response.errors.append(problem.healthMessage) }
        response.dbSizeQuota = Int64(member.settings.quotaBytes ?? 0)
        if member.compatibilityVersion.hasStorageVersion { response.storageVersion = storageVersion ?? "" }
        var downgrade = DowngradeInfo()
        downgrade.enabled = state.membership.downgrade.isEnabled
        downgrade.targetVersion = state.membership.downgrade.target
        response.downgradeInfo = downgrade
        return response
    }

    /// Hashes the store incrementally, so that a large store does not block other calls.
    private func hash(_ revision: Int64, _ times: Histogram?, _ reply: Reply, _ done: @escaping (StoreHash) -> Bytes) {
        let began = Linux.Clock.monotonic()
        hash(revision) { [unowned self] result in
            times?.observe(nanoseconds: Linux.Clock.monotonic() - began)
            member.respond(reply, result.map(done))
        }
    }

    package func hash(_ revision: Int64, _ done: @escaping (Result<StoreHash, GRPCStatus>) -> Void) {
        // A hash computed by a compaction remains valid for its revision, even after later compactions.
        if let remembered = state.kv.compactionHash(revision) { return done(.success(remembered)) }
        // A hash would slow catching up down, and hold back the compactions that are replayed.
        member.catchUp.whenNotBehind { [unowned self] failure in
            if let failure { done(.failure(failure)) } else { beginHash(revision, done) }
        }
    }

    /// Begins at once, even if this member is behind, and never returns the hash of a compaction.
    package func beginHash(_ revision: Int64, _ done: @escaping (Result<StoreHash, GRPCStatus>) -> Void) {
        guard hashCount < Self.hashesMax else { return done(.failure(EtcdError.tooManyRequests)) }
        let (kv, began) = (state.kv, member.loop.now)
        var job: HashKVJob
        do throws(KeyValueError) { job = try kv.beginHash(revision) } catch { return done(.failure(GRPCStatus(error))) }
        hashCount += 1
        member.scheduler.resume(connection: -1) { [unowned self] in
            _ = Failpoint.memberHash.hit()
            do throws(KeyValueError) {
                // A hash may delay a compaction, but not forever, and not until the store is full.
                if job.compacted != kv.compactedRevision, member.loop.now - began > LongReads.durationMax || member.space.isAlmostFull {
                    job = try kv.beginHash(job.revision)
                }
                // A snapshot may have replaced the store in the meantime.
                guard
                    let result = kv === state.kv
                        ? kv.hashStep(&job, budget: member.settings.keysPerStep).map(Result.success) : .failure(EtcdError.timeout)
                else { return true }
                done(result)
            } catch { done(.failure(GRPCStatus(error))) }
            hashCount -= 1
            return false
        }
    }

    private func downgrade(_ request: DowngradeRequest, _ reply: Reply) throws(GRPCStatus) {
        switch request.action {
        case .validate, .enable:
            guard let target = ClusterVersion(request.version.filter { $0 == "." }.count == 1 ? request.version + ".0" : request.version)
            else { throw EtcdError.wrongDowngradeVersionFormat }
            guard let current = state.membership.version else { throw EtcdError.clusterVersionNotFound }
            // A 3.4 member panics when it finds this request in its log, and again at every start.
            guard current.supportsV3MembershipRequests else { throw EtcdError.notCapable }
            guard target.release == current.release.previousMinor else {
                throw EtcdError.invalidDowngradeTargetVersion
            }
            guard !state.membership.downgrade.isEnabled else { throw EtcdError.downgradeInProgress }
            let response = DowngradeResponse(header: state.responseHeader, version: member.compatibilityVersion.formatted(current))
            guard request.action == .enable else { return member.respond(reply, with: response) }
            // etcd 3.5 would not start again, and 3.4 cannot read the log.
            guard target.supportsV3MembershipRequests else { throw EtcdError.notCapable }
            setDowngrade(enabled: true, "\(target.release)", reply, response)
        case .cancel:
            let version = state.membership.version.map { member.compatibilityVersion.formatted($0) } ?? ""
            let response = DowngradeResponse(header: state.responseHeader, version: version)
            guard state.membership.downgrade.isEnabled else { return member.respond(reply, with: response) }
            setDowngrade(enabled: false, "", reply, response)
        default: throw EtcdError.unknownMethod
        }
    }

    private func setDowngrade(enabled: Bool, _ target: String, _ reply: Reply, _ response: DowngradeResponse) {
        var request = MembershipPB.DowngradeInfoSetRequest()
        request.enabled = enabled
        request.ver = target
        let applied = Reply.body { [unowned self] result in member.respond(reply, result.map { _ in response.encoded() }) }
        member.proposals.add(request, applied.bound(to: reply))
    }
}
