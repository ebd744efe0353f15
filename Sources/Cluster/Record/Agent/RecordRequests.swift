// The requests with which coordinators decide the cluster record. `RecordAcceptor` has the rules.

import AgentProtocol
import Host
import Protobuf
import Rules

enum PromiseHandler: AgentQuery {
    static let method = RPC.Agent.promise
    static let access = RequestAccess.hostsOfCluster

    static func respond(_ request: AgentPB.PromiseRequest, _ caller: Caller, _ agent: HostActor) async throws(AgentError)
        -> AgentPB.PromiseResponse
    {
        try await agent.run(as: caller) { host throws(AgentError) in try host.acceptor.promise(request, by: caller.principal) }
    }
}

enum AcceptHandler: AgentQuery {
    static let method = RPC.Agent.accept
    static let access = RequestAccess.hostsOfClusterIfKnown

    static func respond(_ request: AgentPB.SignedRecord, _ caller: Caller, _ agent: HostActor) async throws(AgentError)
        -> AgentPB.AcceptResponse
    {
        let source: RecordSource = caller.principal.isOperator ? .operator : .oneHost
        return try await agent.run(as: caller) { host throws(AgentError) in try host.accept(request, from: source) }
    }
}

enum EndorseHandler: AgentQuery {
    static let method = RPC.Agent.endorse
    static let access = RequestAccess.hostsOfCluster

    static func respond(_ request: AgentPB.EndorseRequest, _ caller: Caller, _ agent: HostActor) async throws(AgentError)
        -> AgentPB.Signature
    {
        try await agent.run(as: caller) { host throws(AgentError) in try host.acceptor.endorse(request, by: caller.principal) }
    }
}

enum RecordQuery: AgentQuery {
    static let method = RPC.Agent.getRecord
    static let access = RequestAccess.anyAgent

    static func respond(_ request: AgentPB.Empty, _ caller: Caller, _ agent: HostActor) async throws(AgentError)
        -> AgentPB.SignedRecord
    {
        try await agent.run { host throws(AgentError) in try host.acceptor.record()?.signed ?? AgentPB.SignedRecord() }
    }
}
