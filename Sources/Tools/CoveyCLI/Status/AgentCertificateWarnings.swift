// The part of `covey status` about the agents' own certificates. It is silent while they are valid or renew automatically.

import Inventory
import Linux
import Planner
import Protobuf

enum AgentCertificateWarnings {
    static func lines(
        _ inventory: Inventory, _ seen: [String: AgentPB.ObserveResponse], now: Int64 = Int64(Clock.wall() / 1_000_000_000)
    ) -> [String] {
        let renewsItself = !IntermediateCAKind.agent.issuerHosts(inventory).isEmpty
        return seen.sorted { $0.key < $1.key }.compactMap { host, agent in
            guard let own = agent.agentCertificate else { return nil }
            if !own.problem.isEmpty {
                return "the agent certificate of \(host) \(own.problem); \(AgentIdentity.reenrollAdvice(host))"
            }
            let age = AgentIdentity.rules(inventory, host).age(own.notBefore, own.notAfter, now: now)
            let failed = agent.isAgentRenewalFailing
            if age == .fresh || age == .due && renewsItself && !failed { return nil }
            return "the agent certificate of \(host) expires in \(ClusterReport.age(own.notAfter - now)): covey certs renew \(host)"
                + (failed ? "; renewal \(agent.agentRenewal)" : "")
        }
    }
}
