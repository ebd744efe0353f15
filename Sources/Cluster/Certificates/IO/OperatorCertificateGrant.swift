// How a colleague becomes an operator:
//
//     their machine    covey operator request alice > alice.request      the keys are generated there, and never leave
//     the CA machine   covey operator add alice.request > alice.grant    two certificates, and with --full the CAs
//     their machine    covey operator accept alice.grant
//
// Neither file is secret. Agents and audit logs know this operator as `operator:alice`. Members know every operator as the user root, but
// each has their own certificate, which is revoked with them.

import Advice
import AgentProtocol
import Crypto
import Inventory
import JSON
import Linux
import Primitives
import Rules

/// An operator's signing requests: one for calling agents, and one for calling members.
package struct OperatorCSR: Equatable {
    package var name: String
    package var cluster: String
    package var agent: String
    package var client: String
    /// The public key to which the CAs are encrypted, if they are granted.
    package var recipient: String
    /// A clone has its original's name. It is empty if the requester's inventory has no UID.
    package var uid = ""

    package init(name: String, cluster: String, agent: String, client: String, recipient: String = "") {
        self.recipient = recipient
        (self.name, self.cluster, self.agent, self.client) = (name, cluster, agent, client)
    }

    package init?(_ json: JSONValue) {
        guard let name = json["operator"]?.string, let cluster = json["cluster"]?.string, let agent = json["agentRequest"]?.string,
            let client = json["clientRequest"]?.string, isPlainName(name)
        else { return nil }
        self.init(name: name, cluster: cluster, agent: agent, client: client, recipient: json["recipient"]?.string ?? "")
        uid = json["uid"]?.string ?? ""
    }

    package var json: JSONValue {
        .object([
            .init("operator", .string(name)), .init("cluster", .string(cluster)), .init("agentRequest", .string(agent)),
            .init("clientRequest", .string(client)), .init("recipient", .string(recipient)), .init("uid", .string(uid)),
        ])
    }
}

package struct OperatorCertificateGrant: Equatable {
    package var name: String
    package var cluster: String
    /// The certificates and the CAs to trust, in PEM form. `client` is empty if the client CA is external.
    package var agent: String
    package var agentCA: String
    package var client: String
    package var clientCA: String
    /// For a full operator: a recovery kit that is encrypted to the request's key, in base64.
    package var kit = ""
    /// The earlier agent CAs that still verify backups, in PEM form.
    package var backupCAs = ""

    package init?(_ json: JSONValue) {
        guard let name = json["operator"]?.string, let cluster = json["cluster"]?.string, let agent = json["agent"]?.string,
            let agentCA = json["agentCA"]?.string, let client = json["client"]?.string,
            let clientCA = json["clientCA"]?.string
        else { return nil }
        (self.name, self.cluster, self.agent, self.agentCA) = (name, cluster, agent, agentCA)
        (self.client, self.clientCA) = (client, clientCA)
        kit = json["kit"]?.string ?? ""
        backupCAs = json["backupCAs"]?.string ?? ""
    }

    package var json: JSONValue {
        .object([
            .init("operator", .string(name)), .init("cluster", .string(cluster)), .init("agent", .string(agent)),
            .init("agentCA", .string(agentCA)), .init("client", .string(client)),
            .init("clientCA", .string(clientCA)), .init("kit", .string(kit)), .init("backupCAs", .string(backupCAs)),
        ])
    }

    // MARK: Names

    /// The owner's name in the certificate index.
    package static func owner(_ name: String) -> String { AgentPB.IssuedCertificate.operatorPrefix + name }
    /// The name of the operator who has created the CAs or imported a kit, and of etcd's superuser.
    package static let root = "root"

    package static func commonName(_ name: String) -> String { "operator:\(name)" }

    package static func backupCAsPath(_ directory: StateDirectory) -> String { ClusterCAs.operatorDirectory(directory) + "/backup-cas.crt" }

    /// Those that this machine has, with its CAs or from its grant.
    package static func backupCAs(in directory: StateDirectory) throws(PKIError) -> [Certificate] {
        if ClusterCAs.areOnThisMachine(directory) { return try CAStore(directory.pki, .agent).backupCAs() }
        guard let pem = try directory.disk.pki.readIfExists(backupCAsPath(directory)), !pem.isEmpty else { return [] }
        return try Certificate.chain(pem: pem, source: backupCAsPath(directory))
    }

    // MARK: Messages

    package static let renewalAdvice =
        "run \(Remedy.requestGrant(name: nil)) here, then \(Remedy.grantOperator(request: nil)) on the machine with the CAs"

    // MARK: Issuing

    /// Only the keys are taken from the request. The caller must record `entries` before it hands the grant out.
    package init(_ request: OperatorCSR, by caSet: ClusterCAs, seconds: Int64) throws(PKIError) {
        let cluster = caSet.inventory.name
        func issue(_ role: CAKind, _ commonName: String, _ pem: String) throws(PKIError) -> String {
            guard caSet.currentCA(role) != nil else { return "" }
            let ca = try caSet.issuer(role)
            let csr = try CertificateSigningRequest(pem: Array(pem.utf8))
            guard csr.commonName == Self.commonName(request.name) else {
                throw .malformedRequest(reason: "the CSR is for \"\(csr.commonName)\", not for \(request.name)")
            }
            var profile = CertificateTemplate(
                commonName: commonName, organizations: [cluster], usages: [.client], now: caSet.now, validitySeconds: seconds)
            profile.setUnits(uid: caSet.inventory.uid)
            profile.backdate(for: role)
            if role == .client { try profile.excludeFromPeerPorts(issuer: ca) }
            return String(decoding: try ca.issue(profile, for: csr).pem, as: UTF8.self)
        }
        (name, self.cluster) = (request.name, cluster)
        agent = try issue(.agent, Self.commonName(request.name), request.agent)
        // With authentication on, the common name is the user.
        client = try issue(.client, Self.root, request.client)
        agentCA = String(decoding: caSet.bundle(.agent), as: UTF8.self)
        clientCA = String(decoding: caSet.bundleForClients, as: UTF8.self)
    }

    package func entries() throws(PKIError) -> [AgentPB.IssuedCertificate] {
        try [(CAKind.agent, agent), (.client, client)].filter { !$1.isEmpty }.map { role, pem throws(PKIError) in
            let leaf = try Certificate.chain(pem: Array(pem.utf8), source: "the grant")[0]
            return .init(leaf, by: role, owner: Self.owner(name), hasCAKeys: role == .agent && !kit.isEmpty)
        }
    }

    // MARK: Requesting and accepting

    /// The directory and file name of each certificate: for agents, then for members.
    private static func certificateLocations(_ directory: StateDirectory) -> [(directory: String, name: String)] {
        [(ClusterCAs.operatorDirectory(directory), "agent"), (directory.client, "client")]
    }

    /// Creates new keys. The current ones stay in use until the new ones are certified.
    package static func request(_ name: String, _ cluster: String, _ directory: StateDirectory) throws(PKIError) -> OperatorCSR {
        try directory.create()
        var requests: [String] = []
        for place in certificateLocations(directory) {
            let key = try PrivateKey.generate()
            try PKIFileSystem.local.makeDirectories(place.directory)
            try PKIFileSystem.local.write(key.pem, to: "\(place.directory)/\(place.name).key.pending", mode: 0o600)
            requests.append(
                String(decoding: try CertificateSigningRequest.create(key: key, commonName: commonName(name)).pem, as: UTF8.self))
        }
        let identity = AgeIdentity.generate()
        try PKIFileSystem.local.write(Array(identity.secretText.utf8), to: kitKeyPath(directory), mode: 0o600)
        return OperatorCSR(name: name, cluster: cluster, agent: requests[0], client: requests[1], recipient: identity.recipient.description)
    }

    package static func kitKeyPath(_ directory: StateDirectory) -> String { ClusterCAs.operatorDirectory(directory) + "/kit.key.pending" }

    package func accept(_ directory: StateDirectory) throws(PKIError) {
        let files = [(agent, agentCA), (client, clientCA)]
        // Everything is checked before the first file is written.
        var ready: [(place: (directory: String, name: String), key: PrivateKey, leaf: [UInt8], ca: [UInt8])] = []
        for (place, file) in zip(Self.certificateLocations(directory), files) where !file.0.isEmpty {
            let key = try PrivateKey.load("\(place.directory)/\(place.name).key.pending", mustBePrivate: true)
            let leaf = try Certificate.chain(pem: Array(file.0.utf8), source: "the grant")[0]
            _ = try Certificate.chain(pem: Array(file.1.utf8), source: "the grant's CA certificate")
            guard leaf.belongs(to: key) else {
                throw .mismatch(certificate: leaf.subject, key: "the key generated by \(Remedy.requestGrant(name: nil))")
            }
            ready.append((place, key, Array(file.0.utf8), Array(file.1.utf8)))
        }
        for file in ready {
            let path = "\(file.place.directory)/\(file.place.name)"
            try PKIFileSystem.local.write(file.ca, to: file.place.directory + "/ca.crt", mode: 0o644)
            try PKIFileSystem.local.write(file.key.pem, to: path + ".key", mode: 0o600)
            try PKIFileSystem.local.write(file.leaf, to: path + ".crt", mode: 0o644)
        }
    }

    /// Checks the certificates of an operator who has no CAs, so that a missing or expired one is reported before any host is contacted.
    package static func check(_ directory: StateDirectory, _ inventory: Inventory) throws(PKIError) {
        let now = Int64(Clock.wall() / 1_000_000_000)
        _ = try ExternalOperatorCertificate(inventory, to: directory.client, now: now, on: directory.disk)
        for place in certificateLocations(directory) where place.directory != directory.client || !inventory.clientCA.isNone {
            let path = "\(place.directory)/\(place.name).crt"
            guard let leaf = try Certificate.load(path).first, leaf.notAfter > now else {
                throw .library(what: path, reason: "has expired; \(renewalAdvice)")
            }
        }
    }
}
