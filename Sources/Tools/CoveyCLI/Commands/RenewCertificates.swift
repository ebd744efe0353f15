// `covey certs renew` and `covey certs repair`: choose the hosts and check that they can be reached. `CertificateRenewal` does the
// work.

import AgentAPI
import CLI
import Certificates
import Operations
import Planner
import Protobuf

extension Subcommand {
    static let renewCertificates = Subcommand.onFleet(
        Command("renew", "[HOST...]", "renew keys and certificates, host by host, without a restart", options: CommonOptions.standard)
    ) { command, fleet throws(OperationError) in
        let view = await fleet.observe()
        let ledger = try view.activeLedger()
        let members = ledger.members.map(\.name)
        for name in command.words { _ = try fleet.host(name) }
        let names = command.words.isEmpty ? members : command.words
        let unreachable = names.filter { view.agents[$0] == nil }
        if let name = unreachable.first {
            let why =
                await fleet.agents.expiredAgentCertificates(unreachable)[name].map { "; " + AgentIdentity.expiredMessage(name, $0) } ?? ""
            throw OperationError(code: 3, text: "the agent on \(name) is unreachable; nothing was renewed\(why)")
        }
        // Spare hosts have no member's certificates, but their agents have their own.
        let others = fleet.inventory.hosts.map(\.name).filter { view.agents[$0] != nil && !members.contains($0) }
        try await fleet.run(CertificateRenewal(recorded: names + (command.words.isEmpty ? others : [])))
        return 0
    }

    /// This needs no quorum, because it asks only the agents.
    static let repairCertificates = Subcommand.onFleet(
        Command(
            "repair", "[HOST...]", "replace expired or invalid certificates, host by host",
            description: """
                Uses only the agents' connections, so it needs neither quorum nor valid member certificates.
                Without arguments, it repairs the hosts whose agents report a problem.
                """, options: CommonOptions.standard)
    ) { command, fleet throws(OperationError) in
        let seen = await fleet.agents.observe(fleet.inventory.hosts.map(\.name), fleet.cluster)
        let ledger = try Fleet.Observation(agents: seen, members: [:]).activeLedger()
        let members = ledger.members.map(\.name)
        for name in command.words where !members.contains(name) {
            throw OperationError(code: 2, text: "\(name) is not a member of \(fleet.cluster)")
        }
        let names = command.words.isEmpty ? fleet.membersWithBadCertificates(members, seen) : command.words
        for name in names where seen[name] == nil {
            throw OperationError(code: 3, text: "the agent on \(name) is unreachable; nothing was repaired")
        }
        if names.isEmpty {
            TerminalOutput.data("Nothing to repair: all certificates that were checked are valid.\n")
            return members.allSatisfy { seen[$0] != nil } ? 0 : 1
        }
        try await fleet.run(CertificateRepair(recorded: names))
        return 0
    }
}

extension Fleet {
    /// The members whose agents report a bad certificate. Prints each problem.
    fileprivate func membersWithBadCertificates(_ members: [String], _ seen: [String: AgentPB.ObserveResponse]) -> [String] {
        members.filter { name in
            guard let agent = seen[name] else {
                events.log(name, "agent unreachable; skipped")
                return false
            }
            let problems = CertificateKind.inUse(inventory).compactMap { kind -> String? in
                let leaf = agent.certificates.first { $0.name == kind.rawValue }
                let problem = leaf.map(\.problem) ?? "is missing"
                return problem.isEmpty ? nil : "\(kind.rawValue) \(problem)"
            }
            for problem in problems { events.log(name, problem) }
            return !problems.isEmpty
        }
    }
}
