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
package struct OperatorRequest: Equatable {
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

package struct OperatorGrant: Equatable {
    package var name: String
    package var cluster: String
    /// Certificates in PEM form, and the authorities that the operator must trust. `client` is empty when somebody else issues the
    /// members' certificates.
    package var agent: String
    package var agentAuthority: String
    package var client: String
    package var clientAuthority: String

    package init?(_ json: JSONValue) {
        guard let name = json["operator"]?.string, let cluster = json["cluster"]?.string, let agent = json["agent"]?.string,
            let agentAuthority = json["agentAuthority"]?.string, let client = json["client"]?.string,
            let clientAuthority = json["clientAuthority"]?.string
        else { return nil }
        (self.name, self.cluster, self.agent, self.agentAuthority) = (name, cluster, agent, agentAuthority)
        (self.client, self.clientAuthority) = (client, clientAuthority)
    }

    package var json: JSONValue {
        .object([
            .init("operator", .string(name)), .init("cluster", .string(cluster)), .init("agent", .string(agent)),
            .init("agentAuthority", .string(agentAuthority)), .init("client", .string(client)),
            .init("clientAuthority", .string(clientAuthority)),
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

    package static let wayBack = "run covey operator request here, then covey operator add on the machine with the CAs"

    // MARK: Giving

    /// Only the keys are taken from the request.
    package init(_ request: OperatorRequest, by authorities: FleetAuthorities, seconds: Int64) throws(PKIError) {
        let cluster = authorities.inventory.name
        func issue(_ role: HeldAuthority, _ commonName: String, _ pem: String) throws(PKIError) -> String {
            guard let authority = authorities.own(role) else { return "" }
            let asked = try SigningRequest(pem: Array(pem.utf8))
            guard asked.commonName == Self.commonName(request.name) else {
                throw .malformedRequest(reason: "the CSR is for \"\(asked.commonName)\", not for \(request.name)")
            }
            let profile = CertificateProfile(
                commonName: commonName, organizations: [cluster], usages: [.client], now: authorities.now, validitySeconds: seconds)
            let leaf = try authority.issue(profile, for: asked)
            try authorities.note(leaf, role, Self.owner(request.name))
            return String(decoding: leaf.pem, as: UTF8.self)
        }
        (name, self.cluster) = (request.name, cluster)
        agent = try issue(.agent, Self.commonName(request.name), request.agent)
        // When users are enabled, a certificate with this name is the user root.
        client = try issue(.client, Self.root, request.client)
        agentAuthority = String(decoding: authorities.bundle(.agent), as: UTF8.self)
        clientAuthority = String(decoding: authorities.bundle(.client), as: UTF8.self)
    }

    // MARK: Taking

    /// The folder and file name of each certificate: for agents, then for members.
    private static func places(_ folder: StateFolder) -> [(folder: String, name: String)] {
        [(FleetAuthorities.operatorFolder(folder), "agent"), (folder.client, "client")]
    }

    /// Creates new keys. The current ones stay in use until the new ones are certified.
    package static func request(_ name: String, _ cluster: String, _ folder: StateFolder) throws(PKIError) -> OperatorRequest {
        var requests: [String] = []
        for place in places(folder) {
            let key = try PrivateKey.generate()
            try PKIFile.makeDirectories(place.folder)
            try PKIFile.write(key.pem, to: "\(place.folder)/\(place.name).key.pending", mode: 0o600)
            requests.append(String(decoding: try SigningRequest.create(key: key, commonName: commonName(name)).pem, as: UTF8.self))
        }
        return OperatorRequest(name: name, cluster: cluster, agent: requests[0], client: requests[1])
    }

    package func accept(_ folder: StateFolder) throws(PKIError) {
        let files = [(agent, agentAuthority), (client, clientAuthority)]
        // Everything is checked before the first file is written.
        var ready: [(place: (folder: String, name: String), key: PrivateKey, leaf: [UInt8], authority: [UInt8])] = []
        for (place, file) in zip(Self.places(folder), files) where !file.0.isEmpty {
            let key = try PrivateKey.load("\(place.folder)/\(place.name).key.pending", mustBePrivate: true)
            let leaf = try Certificate.chain(pem: Array(file.0.utf8), source: "the grant")[0]
            _ = try Certificate.chain(pem: Array(file.1.utf8), source: "the grant's CA certificate")
            guard leaf.belongs(to: key) else {
                throw .mismatch(certificate: leaf.subject, key: "the key generated by covey operator request")
            }
            ready.append((place, key, Array(file.0.utf8), Array(file.1.utf8)))
        }
        for file in ready {
            let path = "\(file.place.folder)/\(file.place.name)"
            try PKIFile.write(file.authority, to: file.place.folder + "/ca.crt", mode: 0o644)
            try PKIFile.write(file.key.pem, to: path + ".key", mode: 0o600)
            try PKIFile.write(file.leaf, to: path + ".crt", mode: 0o644)
        }
    }

    /// Checks the identity of an operator who was admitted by another one. If it has expired, or has no certificate for members,
    /// the operator learns that before any host is asked.
    package static func check(_ folder: StateFolder, _ inventory: Inventory) throws(PKIError) {
        let now = Int64(Clock.wall() / 1_000_000_000)
        _ = try GivenClient(inventory, to: folder.client, now: now)
        for place in places(folder) where place.folder != folder.client || !inventory.clientCA.isNone {
            let path = "\(place.folder)/\(place.name).crt"
            guard let leaf = try Certificate.load(path).first, leaf.notAfter > now else {
                throw .library(what: path, reason: "has expired; \(wayBack)")
            }
        }
    }
}
