// A client asks how long a lease has left, and perhaps for its keys. Only the leader knows the time. Many keys are a large read like any
// other, and are sent in pieces by the member that was asked.

import Connections
import Foundations
import GRPC
import MVCC
import State
import Wire

struct TimeToLiveCall {
    unowned let api: ClientAPI
    let request: LeaseTimeToLiveRequest
    let identity: Identity
    /// Whose limit of large reads counts.
    let call: Call?
    let reply: Reply

    private var id: LeaseID { LeaseID(request.id) }
    private var keys: SortedKeys { (request.keys ? api.state.lessor.keys(of: id) : nil) ?? SortedKeys() }

    func answer() {
        if api.member.isLeader { return failing { () throws(GRPCStatus) in try sendWithKeys(api.timeToLive(request)) } }
        // The leader would send them all at once. This member has the same when it has caught up, and can send them in pieces.
        let listsItself = keys.count > ClientAPI.listedAtOnceMax
        var asked = LeasePB.LeaseInternalRequest()
        asked.leaseTimeToLiveRequest = LeaseTimeToLiveRequest(id: request.id, keys: request.keys && !listsItself)
        api.forward("/leases/internal", body: asked.encoded()) { result in
            failing { () throws(GRPCStatus) in
                let response = try response(in: try result.get())
                if listsItself, response.ttl >= 0 { catchUpAndSend(response) } else { send(response) }
            }
        }
    }

    private func catchUpAndSend(_ response: LeaseTimeToLiveResponse) {
        api.member.linearizable { failure in
            failing { () throws(GRPCStatus) in
                if let failure { throw failure }
                try api.state.authoriseLeaseKeys(id, .read, identity)
                try sendWithKeys(api.state.lessor.contains(id) ? response : api.timeToLive(request))
            }
        }
    }

    private func response(in answer: PeerResponse) throws(GRPCStatus) -> LeaseTimeToLiveResponse {
        // This is not an error: a lease that does not exist has no time left.
        if answer.status == 404 { return LeaseTimeToLiveResponse(header: api.header(), id: request.id, ttl: -1) }
        guard answer.status == 200, var response = (try? LeasePB.LeaseInternalResponse(decoding: answer.body))?.leaseTimeToLiveResponse
        else { throw GRPCStatus(.unknown, answer.text) }
        response.header = api.header()
        return response
    }

    private func sendWithKeys(_ response: LeaseTimeToLiveResponse) throws(GRPCStatus) {
        var response = response
        let keys = keys
        guard keys.count > ClientAPI.listedAtOnceMax else {
            response.keys = Array(keys.all)
            return send(response)
        }
        if let call { try api.admitLargeRead(from: call.connection) }
        let beginning = response.encoded()
        reply.began(api.member.accessLog, answerBytes: beginning.count, nil)
        api.sendLarge(reply, beginning, AnswerRest(keys: keys.parts, field: 0x2a))
    }

    private func send(_ response: LeaseTimeToLiveResponse) { api.member.respond(reply, .success(response.encoded())) }

    private func failing(_ body: () throws(GRPCStatus) -> Void) { api.failing(reply, body) }
}
