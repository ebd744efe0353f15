// Detects that the agent's own key or certificates have become unusable. It goes on with those that it has loaded, but could not start
// again.

import Crypto

enum AgentIdentityCheck: HostHealthCheck {
    static func evaluate(_ member: HealthCheckContext, _ machine: Machine) -> HealthFinding? { evaluate(machine) }

    static func evaluate(_ machine: Machine) -> HealthFinding? {
        let paths = machine.paths
        do throws(PKIError) {
            _ = try machine.parsedFiles.key(paths.key)
            for path in [paths.certificate, paths.ca] { _ = try machine.parsedFiles.certificates(path) }
            return nil
        } catch {
            return HealthFinding(
                problem: .agentIdentity, evidence: "the agent cannot load its identity, and will not start again: \(error)")
        }
    }
}
