// Has the supervisor install the cluster's release as this host's own binary, which restarts the agent.

import AgentProtocol
import Host
import Protobuf
import Rules

extension AgentPB.ReplaceAgentRequest: StepRequest {}

struct ReplaceAgentStep: SynchronousStep {
    static let method = RPC.Agent.replaceAgent
    static func name(_ request: AgentPB.ReplaceAgentRequest) -> String { "replace-agent" }

    private let request: AuthorizedRequest<AgentPB.ReplaceAgentRequest>
    let host: ManagedHost

    init(_ request: AuthorizedRequest<AgentPB.ReplaceAgentRequest>, _ host: ManagedHost) {
        self.request = request
        self.host = host
    }

    func alreadyDone() -> String? { machine.packageDigest == request.step.record.release?.sha256 ? "already installed" : nil }

    func act() throws(AgentError) -> String {
        let store = host.memberRelease.releases
        guard let wanted = request.step.record.release, wanted.engine == "covey",
            let new = try machine.perform({ try store.intactRelease(sha256: wanted.sha256) })
        else { throw AgentError(.refused, "the cluster's release is not installed on \(machine.name)") }
        let old = try host.memberRelease.installPackage()
        try machine.perform { try machine.backend.replaceAgent(with: store.path(new), orElse: store.path(old)) }
        return "\(old.name) -> \(new.name)"
    }
}
