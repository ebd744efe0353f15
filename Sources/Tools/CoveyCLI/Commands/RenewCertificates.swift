// `covey certs renew` and `covey certs repair`: select the members, and run `CertificateRenewal`. Neither needs a Raft quorum.

import AgentProtocol
import CLI
import IO
import Inventory
import Operations
import Rules

extension Subcommand {
    static let renewCertificates = Subcommand.onCluster(
        Command(
            "renew", "[HOST...]", "renew keys and certificates, host by host, without a restart",
            options: CommonOptions.standard + [CommonOptions.yes])
    ) { command, session throws(OperationError) in
        let view = await session.reader.observe(.hosts)
        let members = try session.selectedMembers(command.words, view)
        try await session.renewCertificates(of: members, view, outcome: "renewed")
        return 0
    }

    static let repairCertificates = Subcommand.onCluster(
        Command(
            "repair", "[HOST...]", "replace expired or invalid certificates, host by host",
            description: """
                Uses only the agents' connections, so it needs neither quorum nor valid member certificates.
                Without arguments, it repairs the hosts whose agents report a problem.
                """, options: CommonOptions.standard + [CommonOptions.yes])
    ) { command, session throws(OperationError) in
        let view = await session.reader.observe(.hosts)
        let members = try session.selectedMembers(command.words, view)
        let names = command.words.isEmpty ? members.filter { session.reportCertificateProblems(of: $0, view) } : members
        if names.isEmpty {
            TerminalOutput.data("Nothing to repair: all certificates that were checked are valid.\n")
            return members.allSatisfy { view.agents[$0] != nil } ? 0 : 1
        }
        try await session.renewCertificates(of: names, view, outcome: "repaired")
        return 0
    }
}

extension OperatorSession {
    /// The members that the arguments name, or all.
    fileprivate func selectedMembers(_ words: [String], _ view: ClusterView) throws(OperationError) -> [String] {
        let members = try coordinator.checking { try view.activeMembership() }.members.map(\.name)
        if let name = words.first(where: { !members.contains($0) }) {
            throw OperationError(.usage, text: "\(name) is not a member of \(inventory.name)")
        }
        return words.isEmpty ? members : words
    }

    fileprivate func renewCertificates(of names: [String], _ view: ClusterView, outcome: String) async throws(OperationError) {
        if let name = names.first(where: { view.agents[$0] == nil }) {
            throw OperationError(
                .refused, text: "the agent on \(name) is unreachable; nothing was \(outcome). Start it, or name the other hosts")
        }
        try await coordinator.run(CertificateRenewal(names), view: view)
    }

    /// Prints the problems of a member's certificates, and returns whether there are any.
    fileprivate func reportCertificateProblems(of name: String, _ view: ClusterView) -> Bool {
        guard let agent = view.agents[name] else {
            console.log(name, "agent unreachable; skipped")
            return false
        }
        let problems = CertificateKind.inUse(view.record?.inventory.inventory ?? coordinator.inventory).compactMap { kind -> String? in
            let problem = agent.certificates.first { $0.name == kind.rawValue }?.problem ?? "is missing"
            return problem.isEmpty ? nil : "\(kind.rawValue) \(problem)"
        }
        for problem in problems { console.log(name, problem) }
        return !problems.isEmpty
    }
}
