// Moves data aside that belongs to no current member, as far as `MemberGuard` allows.

import AgentProtocol
import Host
import Protobuf
import Rules

extension AgentPB.QuarantineRequest: StepRequest {}

struct QuarantineDataStep: SynchronousStep {
    static let method = RPC.Agent.quarantine
    static let allowsAgents = true
    static func name(_ request: AgentPB.QuarantineRequest) -> String { "quarantine" }

    private let request: AuthorizedRequest<AgentPB.QuarantineRequest>
    let host: ManagedHost
    private(set) var isChanged = false

    init(_ request: AuthorizedRequest<AgentPB.QuarantineRequest>, _ host: ManagedHost) { (self.request, self.host) = (request, host) }

    mutating func act() throws(AgentError) -> String {
        let response = try host.memberGuard.quarantine(reason: request.label, request.step)
        if request.step.record.allows(.quarantine(host: machine.name)) { try Quarantine(machine).moveOrphanedLog() }
        isChanged = response.isChanged
        return response.evidence
    }
}
