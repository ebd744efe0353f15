// Enforces --client-limits: identifies the client of a call, and charges it to that client's budget.

import GRPC
import Linux
import MVCC
import Primitives
import Protobuf
import Replica
import StateMachine
import Transport

final class ClientLimiter {
    private let member: Replica
    private let server: HTTPServer
    private let longReads: LongReads
    private var limits: ClientRateBuckets?
    /// Whether any limit is configured.
    let isEnabled: Bool

    init(_ rules: ClientLimitRules, member: Replica, server: HTTPServer, longReads: LongReads) {
        self.member = member
        self.server = server
        self.longReads = longReads
        isEnabled = !rules.isEmpty
        limits = isEnabled ? ClientRateBuckets(rules) : nil
    }

    /// Charges the call to its client, and returns an error if a rate limit is exceeded. The cluster's own hosts are exempt.
    func overLimit(_ caller: Caller, path: String, requestBytes: Int) -> GRPCStatus? {
        guard limits != nil, let call = caller.call, let peer = server.peer(of: call), !peer.isHost else { return nil }
        let user = member.state.auth.isEnabled && caller.token != nil ? (try? member.state.identify(caller))?.user : nil
        let client = user.map { String(decoding: $0, as: UTF8.self) } ?? peer.commonName ?? peer.host
        // A connector would otherwise learn of no new member while its application uses up the limit.
        let isProbe = peer.isProbe && path == RPC.Cluster.memberList.path
        let bytes = server.takeTransferred(of: call)
        return limits?.charge(client, isProbe: isProbe, bytes: bytes, ofRequest: UInt64(requestBytes), now: member.loop.now)
    }

    /// The server's own reads are not limited.
    func admitLargeRead(_ caller: Caller) throws(GRPCStatus) {
        if let call = caller.call { try admitLargeRead(from: call.connection) }
    }

    /// Throws if the client has reached its limit of concurrent large reads. Called before any part of a large response is sent.
    func admitLargeRead(from connection: Int32) throws(GRPCStatus) {
        guard let limits, let peer = server.peer(ofConnection: connection), !peer.isHost else { return }
        try limits.admitLargeRead(peer.commonName ?? peer.host, underWay: longReads.count(of: peer))
    }
}
