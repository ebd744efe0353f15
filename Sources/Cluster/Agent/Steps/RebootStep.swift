// Reboots the host through logind, so that other programs' inhibitors are respected.

import AgentCore
import Host
import Planner
import Systemd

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
        try machine.perform {
            let bus = try SystemdDBusClient()
            if try !bus.isPreparingForShutdown() { try bus.reboot() }
        }
        host.isRebootApproved = true
        return "requested from logind"
    }
}
