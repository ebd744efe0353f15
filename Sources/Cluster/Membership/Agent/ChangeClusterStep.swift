// Changes the cluster through this host's member. `MemberGuard` allows only calls that are harmless if they arrive after a takeover.

import AgentProtocol
import Formats
import Host
import IO
import Operations
import Protobuf
import Rules

extension AgentPB.ChangeClusterRequest: StepRequest {}

struct ChangeClusterStep: LongRunningStep {
    static let method = RPC.Agent.changeCluster
    static let allowsAgents = true
    static let scope = StepScope.cluster

    static func name(_ request: AgentPB.ChangeClusterRequest) -> String {
        let names: [AgentPB.ChangeClusterRequest.Action: String] = [
            .addLearner: "member-add", .promote: "member-promote", .remove: "member-remove", .updatePeerUrl: "member-update",
            .moveLeader: "move-leader", .testWrite: "test-write", .enableAuthentication: "auth-enable",
            .raiseStorageFormat: "storage-format", .compact: "compact", .defragment: "defragment", .clearNoSpace: "alarm-disarm",
            .configureApplications: "configure-applications", .reconnectClients: "reconnect-clients",
        ]
        return names[request.action] ?? "change-\(request.action.rawValue)"
    }

    private let request: AuthorizedRequest<AgentPB.ChangeClusterRequest>
    let host: ManagedHost

    init(_ request: AuthorizedRequest<AgentPB.ChangeClusterRequest>, _ host: ManagedHost) { (self.request, self.host) = (request, host) }

    func begin() throws(AgentError) -> (client: any MemberAPI, request: AgentPB.ChangeClusterRequest) {
        try host.memberGuard.check(request.request, request.step)
        var call = request.request
        call.access = call.action == .configureApplications ? AgentPB.Access(of: request.step.record, under: request.step.inventory) : nil
        return (try host.member.client(), call)
    }

    static func work(_ plan: (client: any MemberAPI, request: AgentPB.ChangeClusterRequest), _ runtime: any HostRuntime)
        async throws(AgentError)
    {
        do throws(OperationError) { try await plan.client.perform(plan.request) } catch { throw AgentError(ofMember: error) }
    }

    func finish(_ product: Void) -> String {
        [request.memberId == 0 ? "" : "member \(hex16(request.memberId))", request.peerUrl].filter { !$0.isEmpty }.joined(separator: " at ")
    }
}
