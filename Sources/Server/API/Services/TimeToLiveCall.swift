// One LeaseTimeToLive call. After a linearizable read, the local state shows whether the lease exists and which keys it has. Only the
// remaining TTL comes from the leader. A long key list is streamed like any large response.

import GRPC
import MVCC
import Primitives
import Protobuf
import RaftTransport
import Replica
import StateMachine
import Transport

struct TimeToLiveCall {
    let service: LeaseService
    let request: LeaseTimeToLiveRequest
    let caller: Caller
    let reply: Reply

    private var id: LeaseID { LeaseID(request.id) }

    func start() {
        service.member.reads.linearizableAcrossElections { failure in
            if let failure { return service.member.respond(reply, .failure(failure)) }
            if let response = service.timeToLive(id) { finish(response) } else { queryLeader() }
        }
    }

    private func queryLeader() {
        var forwarded = LeasePB.LeaseInternalRequest()
        forwarded.leaseTimeToLiveRequest = LeaseTimeToLiveRequest(id: request.id)
        // If this member becomes the leader, restart after a delay: it knows the TTLs only once it has applied an entry of its term.
        let restart = {
            _ = service.member.loop.schedule(after: 1_000_000) { start() }
        }
        service.forwarder.forward("/leases/internal", body: forwarded.encoded(), ifElected: restart) { result in
            service.member.respondingOnError(reply) { () throws(GRPCStatus) in finish(try response(in: try result.get())) }
        }
    }

    private func response(in reply: PeerResponse) throws(GRPCStatus) -> LeaseTimeToLiveResponse {
        // A missing lease is not an error; it is reported with a TTL of -1.
        if reply.status == 404 { return LeaseTimeToLiveResponse(id: request.id, ttl: -1) }
        guard reply.status == 200, let response = (try? LeasePB.LeaseInternalResponse(decoding: reply.body))?.leaseTimeToLiveResponse
        else { throw GRPCStatus(.unknown, reply.text) }
        return response
    }

    private func finish(_ response: LeaseTimeToLiveResponse) {
        guard request.keys, response.ttl >= 0 else { return send(response) }
        let read = { service.member.respondingOnError(reply) { () throws(GRPCStatus) in try sendWithKeys(response) } }
        do { try service.member.applier.betweenEntries(read) } catch { service.member.respond(reply, .failure(error)) }
    }

    private func sendWithKeys(_ response: LeaseTimeToLiveResponse) throws(GRPCStatus) {
        guard let keys = service.member.state.lessor.keys(of: id) else { return send(LeaseTimeToLiveResponse(id: request.id, ttl: -1)) }
        // Authorize only now, so that the check covers exactly the keys that are sent.
        try service.member.state.authoriseTimeToLive(id, withKeys: true, try service.member.state.identify(caller))
        var response = response
        guard keys.count > LeaseService.listedAtOnceMax else {
            response.keys = Array(keys.all)
            return send(response)
        }
        try service.limiter.admitLargeRead(caller)
        response.header = service.member.state.responseHeader
        let beginning = response.encoded()
        reply.began(service.member.responder.accessLog, responseBytes: beginning.count, nil)
        service.longReads.send(reply, beginning, ResponseCursor(keys: keys.parts, field: 0x2a))
    }

    private func send(_ response: LeaseTimeToLiveResponse) {
        var response = response
        response.header = service.member.state.responseHeader
        service.member.respond(reply, with: response)
    }
}
