// Reboots the host through logind, so that other programs' inhibitors are respected.

import AgentProtocol
import Host
import Protobuf
import Rules

extension AgentPB.RebootRequest: StepRequest {
    package var validationError: String? { bootId.isEmpty ? "the request names no boot" : nil }
}

struct RebootStep: SynchronousStep {
    static let method = RPC.Agent.reboot
    static func name(_ request: AgentPB.RebootRequest) -> String { "reboot" }

    private let bootID: String
    let host: ManagedHost

    init(_ request: AuthorizedRequest<AgentPB.RebootRequest>, _ host: ManagedHost) {
        bootID = request.bootId
        self.host = host
    }

    func alreadyDone() throws(AgentError) -> String? {
        try bootID != machine.perform { try host.bootID() } ? "it has rebooted" : host.isRebootApproved ? "it is rebooting" : nil
    }

    func act() throws(AgentError) -> String {
        // This operation has checked only its own cluster, and holds that lock out of the order in which clusters approve a reboot.
        if let other = try machine.perform({ try OtherClusters(than: machine.paths.agent, on: machine.disk) }).agents.first {
            throw AgentError(
                .refused, "\(machine.name) also runs cluster \(other.host.cluster). To wait for all clusters, run there: systemctl reboot")
        }
        try machine.perform { try machine.backend.reboot() }
        host.isRebootApproved = true
        return "requested from logind"
    }
}
