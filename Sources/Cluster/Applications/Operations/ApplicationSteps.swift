// Gives applications what the operation's inventory says, and takes it from those that it no longer has (ADR 55).

import Advice
import AgentProtocol
import Inventory
import Rules

/// What the record must publish for connectors.
package struct ConnectorUpdate: Sendable {
    package var credentials: [AgentPB.IssuedCertificate] = []
    /// Nil if the CAs have not changed.
    package var trust: [AgentPB.SignedConnectorTrust]?

    package init() {}

    var isEmpty: Bool { credentials.isEmpty && trust == nil }
}

package struct ApplicationSteps: Sendable {
    /// A connector asks the agents every ten seconds.
    private static let fetchSeconds = 25

    private let operation: OpenOperation
    private var isOperator: Bool { operation.environment.signatures.principal.isOperator }

    package init(_ operation: OpenOperation) { self.operation = operation }

    /// Refuses connectors that this machine could not certify. Returns whether it has anything for connectors.
    static func check(_ target: Inventory, _ view: ClusterView, _ environment: Environment) throws(OperationError) -> Bool {
        if let issuer = environment.certificates, !issuer.lostCAs.contains(.client) {
            return try !issuer.connectorUpdate(target, view.record?.content).isEmpty
        }
        let admitted = view.record?.inventory.inventory.applications.flatMap(\.connectors).map(\.entry) ?? []
        guard let new = target.applications.flatMap(\.connectors).first(where: { !admitted.contains($0.entry) }) else { return false }
        throw OperationError(
            .refused,
            text: "APPLICATIONS: the connector on \(new.name) needs a certificate, so an operator with the key of the client CA must apply "
                + "this change: \(Remedy.show(.operators))")
    }

    func configure() async throws(OperationError) {
        let hasRevoked = try await revokeFormerCredentials()
        let isCertified = try await certifyConnectors()
        try await updateAccess()
        if hasRevoked, operation.inventory.engine != .covey { try await endOpenConnections() }
        if isCertified { try await waitForConnectors() }
    }

    /// The store's users are as old as its data, and its members have no clients yet.
    func configureRestoredData() async throws(OperationError) {
        _ = try await revokeFormerCredentials()
        try await updateAccess()
    }

    private func revokeFormerCredentials() async throws(OperationError) -> Bool {
        let ended = isOperator ? operation.record.credentials(endedBy: operation.inventory) : []
        guard !ended.isEmpty else { return operation.hasPassed("revoke-applications") }
        operation.noteChange()
        try await operation.pass("revoke-applications")
        try await operation.commit { [now = operation.runtime.now] in $0.revoke(ended, now: now) }
        return true
    }

    /// Returns whether a connector has a new certificate to fetch.
    @discardableResult
    package func certifyConnectors() async throws(OperationError) -> Bool {
        guard let update = try operation.environment.certificates?.connectorUpdate(operation.inventory, operation.record) else {
            return false
        }
        try await operation.commit { record in
            for credential in update.credentials { record.add(credential: credential) }
            record.connectorTrust = update.trust ?? record.connectorTrust
        }
        return !update.credentials.isEmpty
    }

    /// Makes the store's roles and users match the record.
    package func updateAccess() async throws(OperationError) {
        let wanted = operation.record.access(under: operation.inventory)
        try await MembershipChanger(operation).converge("configure-applications", "the applications' users are not in place") { view, _ in
            guard let access = Applications(view, now: operation.runtime.now)?.access else {
                return wanted.roles.isEmpty ? .done : .wait("no member reports them")
            }
            return access.changes(to: wanted).isEmpty ? .done : .call(.configureApplications)
        }
    }

    private func endOpenConnections() async throws(OperationError) {
        guard !operation.inventory.hosts.contains(where: \.isMonitoredOnly) else {
            return operation.console.log("! etcd keeps the connections that are open. To end them, restart its members one by one")
        }
        try await MemberRestarter(operation).roll(Set(operation.voters), into: .unchanged)
    }

    /// Waits until the connectors use their newest certificates, and then makes their applications do the same. Without that, an open
    /// connection would hide whether an application reads its files again.
    package func waitForConnectors() async throws(OperationError) {
        let newest = operation.record.credentials.filter { !$0.der.isEmpty }
        let end = operation.runtime.deadline(.seconds(Self.fetchSeconds))
        var late = newest
        while !late.isEmpty {
            let view = await operation.probeMembers(isDetailed: true)
            guard let applications = Applications(view, now: operation.runtime.now), applications.seesClients else {
                return operation.console.log("these members do not report their clients, so check the connectors on their hosts")
            }
            late.removeAll { applications.hasSeen($0.serial) }
            if operation.runtime.monotonic >= end {
                for one in late {
                    operation.console.log("! the connector of \(applications.holder(of: one)) has not fetched its certificate")
                }
                break
            }
            if !late.isEmpty { try await operation.runtime.pause(.milliseconds(300), before: "the connectors have their certificates") }
        }
        let superseded = operation.record.credentials.filter { !$0.connector.isEmpty && $0.der.isEmpty }.map(\.serial)
        guard !superseded.isEmpty else { return }
        let members = await operation.probeMembers(isDetailed: true).members.filter { _, member in
            member.clients?.entries.contains { $0.age == 0 && superseded.contains($0.serial) } == true
        }
        for name in members.keys.sorted() {
            try await HostSteps(operation).changeCluster(.reconnectClients, "reconnect-clients", on: name)
        }
        // A member gives open calls two seconds, and clients need a moment to return.
        if !members.isEmpty { try await operation.runtime.pause(.seconds(3), before: "the applications have reconnected") }
    }
}

/// Records a credential that an operator's machine has issued, and creates its user if it has a password.
package struct CredentialIssue: Procedure {
    package static let kind = "issue"
    package let arguments: [String]
    private var credential: AgentPB.IssuedCertificate?

    package init(_ credential: AgentPB.IssuedCertificate) {
        arguments = [credential.application ?? ""]
        self.credential = credential
    }

    package init(_ arguments: [String], _ options: OperationOptions) { self.arguments = arguments }

    package func propose(_ coordinator: Coordinator, _ view: ClusterView, isResuming: Bool) -> Proposal {
        var proposal = Proposal()
        proposal.ignoresPause = true
        if let credential { proposal.change = { $0.add(credential: credential) } }
        return proposal
    }

    package func phases(_ operation: OpenOperation) -> [Phase] {
        credential?.passwordHash.isEmpty == true ? [] : [.unlisted { try await ApplicationSteps(operation).updateAccess() }]
    }
}
