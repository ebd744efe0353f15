// Reboots the host through logind, so that other programs' inhibitors are respected.

import AgentCore
import Host
import Planner

struct RebootStep: JSONCommandStep, SynchronousStep {
    typealias Payload = RebootCommand

    private let command: RebootCommand
    let host: ManagedHost

    init(_ request: AuthorizedRequest<CommandRequest<RebootCommand>>, _ host: ManagedHost) {
        (command, self.host) = (request.payload(), host)
    }

    func alreadyDone() throws(AgentError) -> String? {
        try command.bootID != machine.perform { try host.bootID() } ? "it has rebooted" : host.isRebootApproved ? "it is rebooting" : nil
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
