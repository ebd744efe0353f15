// Locks (docs/spec/requests.md#locks). Each waiter has a key under the lock's name; the oldest key holds the lock.

import GRPC
import Primitives
import Protobuf
import Replica
import StateMachine
import Transport

final class LockService {
    private let member: Replica
    private let server: HTTPServer
    private let client: InProcessClient

    init(member: Replica, server: HTTPServer, client: InProcessClient) {
        self.member = member
        self.server = server
        self.client = client
    }

    func register(in methods: MethodTable) {
        methods.add("/v3lockpb.Lock/Lock", LockRequest.self) { [unowned self] (caller, request, reply) throws(GRPCStatus) in
            LockWaiter(client, server, try client.begin(caller, lease: request.lease), request, reply).start()
        }
        methods.add("/v3lockpb.Lock/Unlock", UnlockRequest.self) { [unowned self] (caller, request, reply) throws(GRPCStatus) in
            guard !request.key.isEmpty else { throw EtcdError.lockEmptyKey }
            var delete = DeleteRangeRequest()
            delete.key = request.key
            client.call("/etcdserverpb.KV/DeleteRange", delete, caller, DeleteRangeResponse.self) { [unowned self] result in
                member.respond(
                    reply, result.map { UnlockResponse(header: $0.header).encoded() }.mapError(InProcessClient.asUnknown))
            }
        }
    }
}

final class LockWaiter: CallCancellationObserver {
    private let client: InProcessClient
    private let server: HTTPServer
    private let caller: Caller
    private let request: LockRequest
    private let reply: Reply
    private var position: PredecessorKeyWaiter?
    private var key: Bytes = []
    private var isOver = false

    init(_ client: InProcessClient, _ server: HTTPServer, _ caller: Caller, _ request: LockRequest, _ reply: Reply) {
        self.client = client
        self.server = server
        self.caller = caller
        self.request = request
        self.reply = reply
    }

    func start() {
        if case .call(let call) = reply { server.observe(call, self) }
        client.leaseOrNew(request.lease, caller) { [self] result in
            switch result {
            case .failure(let status): end(.failure(InProcessClient.asUnknown(status)))
            case .success(let lease): enter(lease)
            }
        }
    }

    private func enter(_ lease: Int64) {
        let key = InProcessClient.ownedKey(prefix: request.name, lease: lease)
        client.putOwned(key, [], lease: lease, caller) { [self] result in
            switch result {
            case .failure(let status): end(.failure(InProcessClient.asUnknown(status)))
            case .success(let (header, existing)):
                self.key = key
                if isOver { return withdraw() }
                let revision = existing?.createRevision ?? header.revision
                position = PredecessorKeyWaiter(
                    client, caller, prefix: request.name + Bytes("/".utf8), revision: revision
                ) { [self] failure in
                    position = nil
                    if let failure { return end(.failure(InProcessClient.asUnknown(failure))) }
                    confirm(header, revision)
                }
            }
        }
    }

    /// The key may have been deleted with its lease while we waited; then there is no lock to hold.
    private func confirm(_ header: ResponseHeader, _ revision: Int64) {
        var range = RangeRequest()
        range.key = key
        client.call("/etcdserverpb.KV/Range", range, caller, RangeResponse.self) { [self] result in
            switch result {
            case .failure(let status): end(.failure(InProcessClient.asUnknown(status)))
            case .success(let response):
                guard response.kvs.first?.createRevision == revision else { return end(.failure(EtcdError.sessionExpired)) }
                end(.success(LockResponse(header: header, key: key).encoded()))
            }
        }
    }

    private func end(_ result: Result<Bytes, GRPCStatus>) {
        guard !isOver else { return }
        isOver = true
        client.member.respond(reply, result)
    }

    func cancelled(_ call: ServerCall) {
        guard !isOver else { return }
        isOver = true
        position?.cancel()
        position = nil
        if !key.isEmpty { withdraw() }
    }

    private func withdraw() {
        var delete = DeleteRangeRequest()
        delete.key = key
        client.call("/etcdserverpb.KV/DeleteRange", delete, caller, DeleteRangeResponse.self) { _ in }
    }
}
