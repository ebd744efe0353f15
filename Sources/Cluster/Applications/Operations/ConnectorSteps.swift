// Publishes certificates and CAs for connectors, and waits until they have fetched them (ADR 55).

import Advice
import AgentProtocol
import Inventory
import Rules

package struct ConnectorSteps: Sendable {
    /// A connector asks the agents every ten seconds.
    private static let fetchSeconds = 25

    private let operation: OpenOperation

    package init(_ operation: OpenOperation) { self.operation = operation }

    /// Refuses connectors that this machine could not certify. Returns whether it has anything for connectors.
    static func check(_ target: Inventory, _ view: ClusterView, _ environment: Environment) throws(OperationError) -> Bool {
        let admitted = view.record?.inventory.inventory.applications.flatMap(\.connectors).map(\.entry) ?? []
        let new = target.applications.flatMap(\.connectors).first { !admitted.contains($0.entry) }
        if let issuer = environment.certificates, !issuer.lostCAs.contains(.client) {
            guard try !issuer.connectorUpdate(target, view.record?.content).isEmpty else { return false }
            // The renewal that removes the obstacle needs an inventory in effect that names the CA's files.
            if new != nil, let obstacle = try obstacle(target, view, issuer), view.record?.inventory.inventory.clientCA == target.clientCA {
                throw OperationError(.refused, text: "APPLICATIONS: \(obstacle)")
            }
            try environment.checkOwnClock(view)
            return true
        }
        guard let new else { return false }
        throw OperationError(
            .refused,
            text: "APPLICATIONS: the connector on \(new.name) needs a certificate, so an operator with the key of the client CA must apply "
                + "this change: \(Remedy.show(.operators))")
    }

    /// The user may have changed the files of their own CA. The members must follow that before the connectors do.
    private static func obstacle(_ inventory: Inventory, _ view: ClusterView, _ issuer: any CertificateIssuer) throws(OperationError)
        -> String?
    {
        guard inventory.clientCA.files != nil else { return nil }
        let own = try issuer.trustedFingerprints(.client)
        return VoterBundles(.client, view).digests.filter { $0.value != own }.keys.min().map {
            "connectors get nothing new while \($0) has other client CAs than this machine. "
                + "Run: \(Remedy.renewCertificates(host: nil))"
        }
    }

    /// Returns whether a connector has a new certificate to fetch.
    @discardableResult
    package func certify() async throws(OperationError) -> Bool {
        guard let issuer = operation.environment.certificates,
            case let update = try issuer.connectorUpdate(operation.inventory, operation.record), !update.isEmpty
        else { return false }
        let view = await operation.observe(.hosts)
        if let obstacle = try Self.obstacle(operation.inventory, view, issuer) {
            operation.console.log("! \(obstacle)")
            return false
        }
        try operation.environment.checkOwnClock(view)
        try await operation.commit { record in
            for credential in update.credentials { record.issued.add(credential: credential) }
            record.connectorTrust = update.trust ?? record.connectorTrust
        }
        return !update.credentials.isEmpty
    }

    /// The user restarts the applications next, so by then their files must be in place.
    func certifyAndWait() async throws(OperationError) {
        let trust = operation.record.connectorTrust
        if try await certify() { return try await waitForCertificates() }
        guard operation.record.connectorTrust != trust else { return }
        // Nothing shows which CAs a connector has.
        operation.console.log("connectors that reach an agent have the new CAs within \(Self.fetchSeconds / 2) s")
        try await operation.runtime.pause(.seconds(Self.fetchSeconds / 2), before: "the connectors have the CAs")
    }

    /// Waits until the connectors use their newest certificates, and then makes their applications do the same. Without that, an open
    /// connection would hide whether an application reads its files again.
    package func waitForCertificates() async throws(OperationError) {
        let newest = operation.record.credentials.filter { !$0.der.isEmpty }
        let end = operation.runtime.deadline(.seconds(Self.fetchSeconds))
        var late = newest
        while !late.isEmpty {
            let view = await operation.probeMembers(isDetailed: true)
            guard let applications = Applications(view, now: operation.runtime.now), applications.seesClients else {
                let advice = "check the connectors on their hosts, and restart applications that read their certificate only once"
                operation.console.log("these members do not report their clients, so \(advice)")
                return try await operation.runtime.pause(.seconds(Self.fetchSeconds / 2), before: "the connectors have their certificates")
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
