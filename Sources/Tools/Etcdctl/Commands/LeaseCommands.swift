// lease grant, revoke, timetolive, list, keep-alive.

import CLI
import CoveyClient
import EtcdToolSupport
import Primitives
import Protobuf

enum LeaseCommands {
    static func grant(_ invocation: CtlInvocation) async throws(ToolError) {
        let word = try invocation.singleArgument("lease grant command needs TTL argument")
        let ttl: Int64
        do { ttl = try GoStrconv.parseInt(word) } catch {
            throw .arguments("bad TTL (\(NumberArguments.errorMessage("ParseInt", word, error)))")
        }
        let session = try await CtlSession(invocation)
        let response: LeaseGrantResponse
        do {
            response = try await session.client.leases.grant(LeaseGrantRequest(ttl: ttl), session.options)
        } catch {
            throw ToolError(.error, "failed to grant lease (\(error))", advice: error.detail)
        }
        try await session.show(.leaseGrant(response))
    }

    static func revoke(_ invocation: CtlInvocation) async throws(ToolError) {
        let id = try NumberArguments.leaseID(invocation.singleArgument("lease revoke command needs 1 argument"))
        let session = try await CtlSession(invocation)
        let response: LeaseRevokeResponse
        do {
            response = try await session.client.leases.revoke(LeaseRevokeRequest(id: id), session.options)
        } catch {
            throw ToolError(.error, "failed to revoke lease (\(error))", advice: error.detail)
        }
        try await session.show(.leaseRevoke(id: id, response))
    }

    static func timeToLive(_ invocation: CtlInvocation) async throws(ToolError) {
        let word = try invocation.singleArgument("lease timetolive command needs lease ID as argument")
        let request = LeaseTimeToLiveRequest(
            id: try NumberArguments.leaseID(word), keys: invocation.values.bool("keys"))
        let session = try await CtlSession(invocation)
        let response = try await orFail { () async throws(ClientError) in
            try await session.client.leases.timeToLive(request, session.options)
        }
        try await session.show(.leaseTimeToLive(response, withKeys: request.keys))
    }

    static func list(_ invocation: CtlInvocation) async throws(ToolError) {
        let session = try await CtlSession(invocation)
        let response = try await orFail { () async throws(ClientError) in
            try await session.client.leases.list(LeaseLeasesRequest(), session.options)
        }
        try await session.show(.leaseList(response))
    }

    static func keepAlive(_ invocation: CtlInvocation) async throws(ToolError) {
        let word = try invocation.singleArgument("lease keep-alive command needs lease ID as argument")
        let id = try NumberArguments.leaseID(word)
        let session = try await CtlSession(invocation)
        if invocation.values.bool("once") { return try await keepAliveOnce(id, session) }
        let renewer = LeaseRenewer(session.client, id: id)
        while let response = await renewer.renewed() { try await session.show(.leaseKeepAlive(response)) }
        if let error = await renewer.initialFailure { throw ToolError(error, exit: .badConnection) }
        session.console.line("lease \(id.fullHex) expired or revoked.")
    }

    private static func keepAliveOnce(_ id: Int64, _ session: CtlSession) async throws(ToolError) {
        let response: LeaseKeepAliveResponse
        do throws(ClientError) { response = try await session.client.keepAliveOnce(id, session.options) } catch {
            throw ToolError(error, exit: .badConnection)
        }
        guard response.ttl > 0 else {
            throw ToolError(.badConnection, "etcdserver: requested lease not found")
        }
        try await session.show(.leaseKeepAlive(response))
    }
}
