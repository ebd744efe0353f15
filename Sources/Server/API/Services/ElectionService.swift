// Elections (docs/spec/requests.md#elections). Candidates are keys under the election's name, ordered by creation; the oldest one
// leads.

import GRPC
import Primitives
import Protobuf
import Replica
import StateMachine
import Transport

final class ElectionService {
    let member: Replica
    let client: InProcessClient

    init(member: Replica, client: InProcessClient) {
        self.member = member
        self.client = client
    }

    func register(in methods: MethodTable) {
        let service = "/v3electionpb.Election/"
        methods.waiting.insert(service + "Campaign")
        methods.add(service + "Campaign", CampaignRequest.self) { [unowned self] (caller, request, reply) throws(GRPCStatus) in
            let caller = try client.begin(caller, lease: request.lease)
            Contender.start(client, caller, name: request.name, value: request.value, lease: request.lease) { [unowned member] result in
                member.respond(reply, result.map { CampaignResponse(header: $0.enteredHeader, leader: $0.key).encoded() })
            }
        }
        methods.add(service + "Proclaim", ProclaimRequest.self) { [unowned self] (caller, request, reply) throws(GRPCStatus) in
            guard let leader = request.leader else { throw EtcdError.leaderFieldMissing }
            proclaim(leader, request.value, try client.begin(caller, lease: leader.lease)) { [unowned self] result in
                member.respond(reply, result.map { ProclaimResponse(header: $0).encoded() })
            }
        }
        methods.add(service + "Leader", LeaderRequest.self) { [unowned self] (caller, request, reply) throws(GRPCStatus) in
            findLeader(request.name, caller) { [unowned self] result in
                member.respond(
                    reply,
                    result.flatMap { found in
                        guard let pair = found.pair else { return .failure(EtcdError.electionNoLeader) }
                        return .success(LeaderResponse(header: found.header, kv: pair).encoded())
                    })
            }
        }
        methods.add(service + "Resign", ResignRequest.self) { [unowned self] (caller, request, reply) throws(GRPCStatus) in
            guard let leader = request.leader else { throw EtcdError.leaderFieldMissing }
            let caller = try client.begin(caller, lease: leader.lease)
            var delete = DeleteRangeRequest()
            delete.key = leader.key
            let txn = TxnRequest(
                compare: [Compare(leader.key, createdAt: leader.rev)], success: [RequestOp(request: .requestDeleteRange(delete))],
                failure: [])
            client.call("/etcdserverpb.KV/Txn", txn, caller, TxnResponse.self) { [unowned self] result in
                member.respond(
                    reply, result.map { ResignResponse(header: $0.header).encoded() }.mapError(InProcessClient.asUnknown))
            }
        }
        methods.add(stream: service + "Observe") { [unowned self] caller, outlet in ElectionObserveStream(self, caller, outlet) }
    }

    private func proclaim(
        _ leader: LeaderKey, _ value: Bytes, _ caller: Caller, _ done: @escaping (Result<ResponseHeader, GRPCStatus>) -> Void
    ) {
        var put = PutRequest()
        put.key = leader.key
        put.value = value
        put.lease = leader.lease
        // Without a lease, the key would outlive its leader, and block the election for good.
        put.ignoreLease = leader.lease == 0
        let txn = TxnRequest(
            compare: [Compare(leader.key, createdAt: leader.rev)], success: [RequestOp(request: .requestPut(put))], failure: [])
        client.call("/etcdserverpb.KV/Txn", txn, caller, TxnResponse.self) { result in
            done(
                result.mapError(InProcessClient.asUnknown).flatMap { response in
                    response.succeeded
                        ? .success(response.header ?? ResponseHeader()) : .failure(EtcdError.electionNotLeader)
                })
        }
    }

    func findLeader(
        _ name: Bytes, _ caller: Caller,
        _ done: @escaping (Result<(header: ResponseHeader, pair: KeyValue?), GRPCStatus>) -> Void
    ) {
        let prefix = name + Bytes("/".utf8)
        var range = RangeRequest()
        range.key = prefix
        range.rangeEnd = rangeEnd(ofPrefix: prefix)
        range.sortOrder = .ascend
        range.sortTarget = .create
        range.limit = 1
        client.call("/etcdserverpb.KV/Range", range, caller, RangeResponse.self) { result in
            done(result.map { ($0.header ?? ResponseHeader(), $0.kvs.first) }.mapError(InProcessClient.asUnknown))
        }
    }
}

/// Reports the current leader, each later one, and every value they proclaim.
final class ElectionObserveStream: StreamHandler {
    private let election: ElectionService
    private var caller: Caller
    private let outlet: any StreamOutlet
    private var watch: InProcessWatch?
    private var prefix: Bytes = []
    private var leaderKey: Bytes?
    private var isOver = false

    init(_ election: ElectionService, _ caller: Caller, _ outlet: any StreamOutlet) {
        self.election = election
        self.caller = caller
        self.outlet = outlet
    }

    func message(_ message: RawSpan) {
        guard let request = try? LeaderRequest(decoding: message), prefix.isEmpty else {
            cancelled()
            return outlet.finish(EtcdError.undecodableRequest("LeaderRequest"))
        }
        prefix = request.name + Bytes("/".utf8)
        do throws(GRPCStatus) { caller = try election.member.state.loggingIn(caller) } catch {
            isOver = true
            return outlet.finish(InProcessClient.asUnknown(error))
        }
        findLeader()
    }

    private func findLeader() {
        election.findLeader(Bytes(prefix.dropLast()), caller) { [self] result in
            guard !isOver else { return }
            switch result {
            case .failure(let status):
                isOver = true
                outlet.finish(status)
            case .success(let found):
                if let pair = found.pair { sendLeader(found.header, pair) }
                leaderKey = found.pair?.key
                follow(from: found.header.revision + 1)
            }
        }
    }

    /// Watches the current leader's key until it is deleted. If there is no leader, watches the prefix for the first candidate.
    private func follow(from revision: Int64) {
        watch?.close()
        var create = WatchCreateRequest()
        create.key = leaderKey ?? prefix
        create.rangeEnd = leaderKey == nil ? rangeEnd(ofPrefix: prefix) : []
        create.startRevision = revision
        watch = InProcessWatch(election.client, caller, create) { [weak self] response in self?.handle(response) }
    }

    private func handle(_ response: WatchResponse) {
        guard !isOver else { return }
        if response.canceled { return findLeader() }
        for event in response.events {
            guard let pair = event.kv else { continue }
            if event.type == .delete {
                watch?.close()
                watch = nil
                return findLeader()
            }
            sendLeader(response.header ?? ResponseHeader(), pair)
            guard leaderKey == nil else { continue }
            leaderKey = pair.key
            return follow(from: pair.modRevision + 1)
        }
    }

    private func sendLeader(_ header: ResponseHeader, _ pair: KeyValue) {
        let response = LeaderResponse(header: header, kv: pair)
        _ = outlet.send { response.append(to: &$0) }
    }

    func halfClosed() {}
    func writable() {}

    func cancelled() {
        isOver = true
        watch?.close()
        watch = nil
    }
}
