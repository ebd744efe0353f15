// Gives applications what the operation's inventory says, and takes it from those that it no longer has (ADR 55).

import Advice
import AgentProtocol
import Inventory
import Rules

package struct ApplicationSteps: Sendable {
    /// A connector finds a new member within two.
    private static let connectorSeconds = 20

    private let operation: OpenOperation
    private var isOperator: Bool { operation.environment.signatures.principal.isOperator }

    package init(_ operation: OpenOperation) { self.operation = operation }

    func configure() async throws(OperationError) {
        let hasRevoked = try await revokeFormerCredentials()
        let isCertified = try await ConnectorSteps(operation).certify()
        try await updateAccess()
        if hasRevoked { await reportMembersWithoutRevocations() }
        if isCertified { try await ConnectorSteps(operation).waitForCertificates() }
    }

    /// A plan cannot know whether connectors will reach the members that it adds.
    func waitUntilConnectorsCanLeave(_ host: String) async throws(OperationError) {
        guard operation.inventory.applications.contains(where: { !$0.connectors.isEmpty }),
            !operation.inventory.voters.contains(where: { $0.name == host })
        else { return }
        let end = operation.runtime.deadline(.seconds(Self.connectorSeconds))
        while true {
            let applications = Applications(await operation.probeMembers(isDetailed: true), now: operation.runtime.now)
            let dependent = applications?.connectors(reachingOnly: [host]).first { !operation.record.allows(.application($0, "")) }
            guard let dependent else { return }
            guard operation.runtime.monotonic < end else {
                let text = "\(host) was not removed, because no other member reports the connector of \(dependent)"
                throw OperationError(.stopped, text: "\(text). \(Applications.adviceToOpenPorts)")
            }
            try await operation.runtime.pause(.milliseconds(300), before: "removing \(host)")
        }
    }

    /// Surrounds each change that can end a client's access. The first call covers a command that ends before the second (ADR 57).
    func noteReductionOfAccess() async throws(OperationError) {
        guard operation.inventory.engine != .covey else { return }
        try await operation.commit { $0.accessReductions &+= 1 }
    }

    /// etcd admits clients while it still has the restored users, and never checks their connections and watches again.
    func endConnectionsToRestoredData() async throws(OperationError) {
        guard operation.inventory.engine != .covey else { return }
        let view = await operation.observe(.hosts)
        for host in operation.voters where view.agents[host]?.predatesRevocation == true {
            try await MemberRestarter(operation).restart(host, activating: nil)
            operation.console.log(host, "was restarted, to end the watches that only the restored users and roles had allowed")
        }
    }

    private func revokeFormerCredentials() async throws(OperationError) -> Bool {
        let ended = isOperator ? AgentPB.IssuedCertificate.ended(in: operation.record, by: operation.inventory) : []
        guard !ended.isEmpty else { return operation.hasPassed("revoke-applications") }
        operation.noteChange()
        try await operation.pass("revoke-applications")
        try await operation.commit { [now = operation.runtime.now] in $0.revoke(ended, now: now) }
        return true
    }

    /// Makes the store's roles and users match the record.
    package func updateAccess() async throws(OperationError) {
        let wanted = AgentPB.Access(of: operation.record, under: operation.inventory)
        var isReduced = false
        try await MembershipChanger(operation).converge("configure-applications", "the applications' users are not in place") { view, _ in
            guard let applications = Applications(view, now: operation.runtime.now), let access = applications.access else {
                // An agent that can never read users has never created any. Restored data may have some that no inventory lists.
                let isListed = !wanted.roles.isEmpty || !operation.record.inventory.inventory.applications.isEmpty
                let reporting = view.members.values.filter { $0.isHealthy && $0.facts?.isLearner == false }
                let isPending = reporting.isEmpty || reporting.contains(where: \.isAccessPending)
                if isListed || isPending { return .wait("no member reports them") }
                operation.console.log("! the agents cannot read the users, so those of former applications were NOT CHECKED")
                return .done
            }
            if access.changes(to: wanted).isEmpty { return .done }
            if !isReduced, applications.reducesAccess(under: operation.inventory) {
                try await noteReductionOfAccess()
                isReduced = true
            }
            return .call(.configureApplications)
        }
        if isReduced { try await noteReductionOfAccess() }
    }

    /// A member learns of a revocation only through its agent.
    private func reportMembersWithoutRevocations() async {
        let view = await operation.observe(.hosts)
        for host in operation.voters where view.records[host] == nil || view.lacksRevocations(host) {
            let start = Remedy.startAgent(host: host, unit: view.instance.unit)
            operation.console.log(host, "! if its member runs, it STILL ACCEPTS the revoked certificates until its agent is back: \(start)")
        }
    }
}

/// Records a credential that an operator's machine has issued. One with a password has a user, which comes and goes with it.
package struct CredentialChange: Procedure {
    package static let kind = "credential"
    package let arguments: [String]
    private var credential: AgentPB.IssuedCertificate?
    private var changesUsers: Bool { credential?.passwordHash.isEmpty != true }

    package init(_ credential: AgentPB.IssuedCertificate) {
        arguments = [credential.application ?? ""]
        self.credential = credential
    }

    package init(revokedFrom application: String) { arguments = [application] }

    package init(_ arguments: [String], _ options: OperationOptions) { self.arguments = arguments }

    /// The plan of a renewal may ask for the applications' files first, so a CA that the members lack is only a warning.
    package static func checkMembersAcceptIssuer(_ coordinator: Coordinator, _ view: ClusterView) throws(OperationError) {
        guard let issuer = coordinator.environment.certificates, let current = view.record?.inventory.inventory else { return }
        try issuer.checkHasCAs(of: current)
        let bundles = VoterBundles(.client, view).digests.values
        guard current.clientCA.files != nil, let ca = issuer.fingerprint(.client), bundles.contains(where: { !$0.contains(ca) }) else {
            return
        }
        let renew = Remedy.renewCertificates(host: nil).command(file: coordinator.file)
        coordinator.console.log("! DO NOT INSTALL these files yet. The members reject their CA until you have run: \(renew)")
    }

    package func propose(_ coordinator: Coordinator, _ view: ClusterView, isResuming: Bool) throws(OperationError) -> Proposal {
        var proposal = Proposal()
        let access = Applications(view, now: coordinator.environment.runtime.now)?.access
        if changesUsers, !isResuming, let record = view.record?.content {
            proposal.impact.losses = AgentPB.Access.manualLosses(of: access, in: record, under: record.inventory.inventory)
        }
        guard credential == nil || proposal.impact.losses.isEmpty else {
            guard access != nil else {
                throw OperationError(.refused, text: "no member has reported the users and roles. Try again when the members serve")
            }
            let apply = Remedy.apply.command(file: coordinator.file)
            throw OperationError(.refused, text: "the applications' users and roles were changed by hand. First: \(apply)")
        }
        proposal.ignoresPause = true
        guard var credential else { return proposal }
        // A renewal may replace only the files, also after a revocation. So the endpoints change only when the user confirms that.
        let known = (view.record?.revoked ?? []).filter { !$0.endpoints.isEmpty } + (view.record?.issued ?? [])
        func lastCopy(of name: String?) -> AgentPB.IssuedCertificate? { known.last { $0.application == name && $0.connector.isEmpty } }
        // The API server has another name until the inventory lists it.
        let isKubernetes = coordinator.inventory.applications.contains { $0.name == credential.application && $0.kind == .kubernetes }
        let unlisted = isKubernetes ? lastCopy(of: AgentPB.IssuedCertificate.kubeadm.application) : nil
        if let earlier = lastCopy(of: credential.application) ?? unlisted, Set(earlier.endpoints) != Set(credential.endpoints) {
            credential.endpoints = earlier.endpoints
            let confirm = Remedy.printEndpoints(application: arguments[0]).command(file: coordinator.file)
            let state = earlier.endpoints.isEmpty ? "may have" : "have"
            coordinator.console.log("! the ENDPOINTS \(state) changed. Configure them, RESTART the application, and then run: \(confirm)")
        }
        proposal.change = { [credential] in $0.issued.add(credential: credential) }
        return proposal
    }

    package func phases(_ operation: OpenOperation) -> [Phase] {
        changesUsers ? [.unlisted { try await ApplicationSteps(operation).updateAccess() }] : []
    }
}
