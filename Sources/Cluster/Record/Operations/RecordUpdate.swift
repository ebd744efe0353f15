// An operation that consists of one change to the record, such as a pause or a revocation.

import AgentProtocol
import Inventory
import Rules

package struct RecordUpdate: Procedure {
    package static let kind = "update"
    package let arguments: [String]
    private let change: @Sendable (inout ClusterRecord) -> Void
    private let isEmergency: Bool
    /// What the operator must confirm.
    package var losses: [Loss] = []
    /// Optional work that needs the same lock. It is not resumed.
    package var followUp: (@Sendable (OpenOperation) async -> Void)?

    /// `words` describe the change in the audit log. An emergency update ends an open operation instead of being refused.
    package init(_ words: [String], isEmergency: Bool = false, _ change: @escaping @Sendable (inout ClusterRecord) -> Void) {
        arguments = words
        self.isEmergency = isEmergency
        self.change = change
    }

    package init(_ arguments: [String], _ options: OperationOptions) { self.init(arguments) { _ in } }

    package func propose(_ coordinator: Coordinator, _ view: ClusterView, isResuming: Bool) -> Proposal {
        var proposal = Proposal()
        proposal.ignoresPause = true
        proposal.isEmergency = isEmergency
        proposal.impact.losses = losses
        proposal.change = change
        return proposal
    }

    package func phases(_ operation: OpenOperation) -> [Phase] { [.unlisted { await followUp?(operation) }] }
}

extension Coordinator {
    /// Lists the certificates of hosts that have just been enrolled. It does nothing where the cluster has no majority, as before a
    /// bootstrap or a recovery, whose own operation lists them.
    package func listEnrolledAgents(_ certificates: [AgentPB.IssuedCertificate]) async throws(OperationError) {
        let view = await reader.observe(.hosts, policy: .probe)
        guard let record = view.record?.content, view.hasRecordsOfMajority else { return }
        let own = certificates.filter { certificate in
            inventory.hosts.contains { $0.name == certificate.owner && !record.hosts.lists($0.name, elsewhereThan: $0.address) }
        }
        guard !own.isEmpty else { return }
        let update = RecordUpdate(["enroll"] + own.map(\.owner).sorted()) { record in
            for certificate in own { record.agents.add(.init(certificate)) }
        }
        try await run(update, view: view)
    }
}
