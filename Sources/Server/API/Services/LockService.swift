// Locks (docs/spec/requests.md#locks). Each waiter has a key under the lock's name; the oldest key holds the lock.

import GRPC
import Primitives
import Protobuf
import Replica
import StateMachine

final class LockService {
    private let member: Replica
    private let client: InProcessClient

    init(member: Replica, client: InProcessClient) {
        self.member = member
        self.client = client
    }

    func register(in methods: MethodTable) {
        methods.waiting.insert("/v3lockpb.Lock/Lock")
        methods.add("/v3lockpb.Lock/Lock", LockRequest.self) { [unowned self] (caller, request, reply) throws(GRPCStatus) in
            let caller = try client.begin(caller, lease: request.lease)
            Contender.start(client, caller, name: request.name, value: nil, lease: request.lease) { [unowned member] result in
                member.respond(reply, result.map { LockResponse(header: $0.header, key: $0.key.key).encoded() })
            }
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
