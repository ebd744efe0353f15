// What the cluster publishes for connectors (ADR 55). None of it is secret.

import AgentProtocol
import Inventory

/// What the record must publish for connectors.
package struct ConnectorUpdate: Sendable {
    package var credentials: [AgentPB.IssuedCertificate] = []
    /// Nil if the CAs have not changed.
    package var trust: [AgentPB.SignedConnectorTrust]?

    package init() {}

    package var isEmpty: Bool { credentials.isEmpty && trust == nil }
}

extension AgentPB.ConnectorBulletin {
    /// On an agent's metrics port, followed by the connector's ID.
    package static let path = "/connector/"

    package init(of record: ClusterRecord, forConnector id: String, ca: [UInt8]) {
        let members = record.hosts.filter { record.membership?.member(named: $0.name) != nil }
        self.init(
            uid: record.uid, cluster: record.inventory.inventory.name, ca: ca,
            agents: record.hosts.map { "\(AddressText.inURL($0.address)):\($0.instance.metricsPort)" }.sorted(),
            members: members.map { "\(AddressText.inURL($0.address)):\($0.clientPort)" }.sorted(), trust: record.connectorTrust,
            certificate: record.credentials.last { !id.isEmpty && $0.connector == id }?.der ?? [],
            clusterId: record.membership?.timeline.clusterId ?? 0)
    }
}
