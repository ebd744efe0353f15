// How a colleague becomes an operator without getting the folder with the authorities:
//
//     their machine    covey operator request alice > alice.request      keys made there, which stay there
//     the root's       covey operator add alice.request > alice.grant    two certificates
//     their machine    covey operator accept alice.grant
//
// Neither text is secret. Agents and audit logs know these operators as `operator:alice`. For members they are the user root, with
// a certificate of their own that is revoked with them.

import Crypto
import Inventory
import JSON
import Linux
import Planner
import Primitives

/// One operator's keys to be certified: for agents, and for members if their certificates are issued here.
package struct OperatorCSR: Equatable {
    package var name: String
    package var cluster: String
    package var agent: String
    package var client: String

    package init(name: String, cluster: String, agent: String, client: String) {
        (self.name, self.cluster, self.agent, self.client) = (name, cluster, agent, client)
    }

    package init?(_ json: JSONValue) {
        guard let name = json["operator"]?.string, let cluster = json["cluster"]?.string, let agent = json["agentRequest"]?.string,
            let client = json["clientRequest"]?.string, isPlainName(name)
        else { return nil }
        self.init(name: name, cluster: cluster, agent: agent, client: client)
    }

    package var json: JSONValue {
        .object([
            .init("operator", .string(name)), .init("cluster", .string(cluster)), .init("agentRequest", .string(agent)),
            .init("clientRequest", .string(client)),
        ])
    }
}

package struct OperatorCertificateGrant: Equatable {
    package var name: String
    package var cluster: String
    /// Certificates in PEM form, and the authorities that the operator must trust. `client` is empty when somebody else issues the
    /// members' certificates.
    package var agent: String
    package var agentCA: String
    package var client: String
    package var clientCA: String

    package init?(_ json: JSONValue) {
        guard let name = json["operator"]?.string, let cluster = json["cluster"]?.string, let agent = json["agent"]?.string,
            let agentCA = json["agentCA"]?.string, let client = json["client"]?.string,
            let clientCA = json["clientCA"]?.string
        else { return nil }
        (self.name, self.cluster, self.agent, self.agentCA) = (name, cluster, agent, agentCA)
        (self.client, self.clientCA) = (client, clientCA)
    }

    package var json: JSONValue {
        .object([
            .init("operator", .string(name)), .init("cluster", .string(cluster)), .init("agent", .string(agent)),
            .init("agentCA", .string(agentCA)), .init("client", .string(client)),
            .init("clientCA", .string(clientCA)),
        ])
    }

    // MARK: Names

    /// The owner as the books of certificates record it.
    package static func owner(_ name: String) -> String { ownerPrefix + name }
    package static let ownerPrefix = "operator "
    /// The name of the operator who has the authorities.
    package static let root = "root"

    package static func commonName(_ name: String) -> String { "operator:\(name)" }

    // MARK: Texts

    package static let renewalAdvice = "run covey operator request here, then covey operator add on the machine with the CAs"

    // MARK: Giving

    /// Only the keys are taken from the request.
    package init(_ request: OperatorCSR, by caSet: ClusterCAs, seconds: Int64) throws(PKIError) {
        let cluster = caSet.inventory.name
        func issue(_ role: IntermediateCAKind, _ commonName: String, _ pem: String) throws(PKIError) -> String {
            guard let ca = caSet.localCA(role) else { return "" }
            let asked = try CertificateSigningRequest(pem: Array(pem.utf8))
            guard asked.commonName == Self.commonName(request.name) else {
                throw .malformedRequest(reason: "the CSR is for \"\(asked.commonName)\", not for \(request.name)")
            }
            let profile = CertificateTemplate(
                commonName: commonName, organizations: [cluster], usages: [.client], now: caSet.now, validitySeconds: seconds)
            let leaf = try ca.issue(profile, for: asked)
            try caSet.recordIssued(leaf, role, Self.owner(request.name))
            return String(decoding: leaf.pem, as: UTF8.self)
        }
        (name, self.cluster) = (request.name, cluster)
        agent = try issue(.agent, Self.commonName(request.name), request.agent)
        // When users are enabled, a certificate with this name is the user root.
        client = try issue(.client, Self.root, request.client)
        agentCA = String(decoding: caSet.bundle(.agent), as: UTF8.self)
        clientCA = String(decoding: caSet.bundle(.client), as: UTF8.self)
    }

    // MARK: Taking

    /// The folder and file name of each certificate: for agents, then for members.
    private static func certificateLocations(_ directory: StateDirectory) -> [(directory: String, name: String)] {
        [(ClusterCAs.operatorDirectory(directory), "agent"), (directory.client, "client")]
    }

    /// Creates new keys. The current ones stay in use until the new ones are certified.
    package static func request(_ name: String, _ cluster: String, _ directory: StateDirectory) throws(PKIError) -> OperatorCSR {
        var requests: [String] = []
        for place in certificateLocations(directory) {
            let key = try PrivateKey.generate()
            try PKIFileSystem.makeDirectories(place.directory)
            try PKIFileSystem.write(key.pem, to: "\(place.directory)/\(place.name).key.pending", mode: 0o600)
            requests.append(
                String(decoding: try CertificateSigningRequest.create(key: key, commonName: commonName(name)).pem, as: UTF8.self))
        }
        return OperatorCSR(name: name, cluster: cluster, agent: requests[0], client: requests[1])
    }

    package func accept(_ directory: StateDirectory) throws(PKIError) {
        let files = [(agent, agentCA), (client, clientCA)]
        // Everything is checked before the first file is written.
        var ready: [(place: (directory: String, name: String), key: PrivateKey, leaf: [UInt8], ca: [UInt8])] = []
        for (place, file) in zip(Self.certificateLocations(directory), files) where !file.0.isEmpty {
            let key = try PrivateKey.load("\(place.directory)/\(place.name).key.pending", mustBePrivate: true)
            let leaf = try Certificate.chain(pem: Array(file.0.utf8), source: "the grant")[0]
            _ = try Certificate.chain(pem: Array(file.1.utf8), source: "the grant's CA certificate")
            guard leaf.belongs(to: key) else {
                throw .mismatch(certificate: leaf.subject, key: "the key generated by covey operator request")
            }
            ready.append((place, key, Array(file.0.utf8), Array(file.1.utf8)))
        }
        for file in ready {
            let path = "\(file.place.directory)/\(file.place.name)"
            try PKIFileSystem.write(file.ca, to: file.place.directory + "/ca.crt", mode: 0o644)
            try PKIFileSystem.write(file.key.pem, to: path + ".key", mode: 0o600)
            try PKIFileSystem.write(file.leaf, to: path + ".crt", mode: 0o644)
        }
    }

    /// Checks the identity of an operator who was admitted by another one. If it has expired, or has no certificate for members,
    /// the operator learns that before any host is asked.
    package static func check(_ directory: StateDirectory, _ inventory: Inventory) throws(PKIError) {
        let now = Int64(Clock.wall() / 1_000_000_000)
        _ = try ExternalOperatorCertificate(inventory, to: directory.client, now: now)
        for place in certificateLocations(directory) where place.directory != directory.client || !inventory.clientCA.isNone {
            let path = "\(place.directory)/\(place.name).crt"
            guard let leaf = try Certificate.load(path).first, leaf.notAfter > now else {
                throw .library(what: path, reason: "has expired; \(renewalAdvice)")
            }
        }
    }
}
