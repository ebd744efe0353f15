// What the operator's machine stores for a cluster: its authorities, and the operator's own identity.
//
//     .covey/main/pki/          agent-ca, client-ca, peer-ca: .crt and .key (0600); issued, revoked: see IssuedCertificateIndex
//     .covey/main/operator/     agent.crt, agent.key, ca.crt: shown to agents
//     .covey/main/client/       client.crt, client.key, ca.crt: shown to members
//
// Operators whom another operator admitted (`covey operator`) have only the last two.

import Crypto
import Formats
import Inventory
import Linux
import Planner
import Primitives

package struct ClusterCAs {
    private static let second: Int64 = 1_000_000_000
    private static let year: Int64 = 365 * 86_400

    package let directory: StateDirectory
    package let inventory: Inventory
    package let now: Int64
    package let agents: CertificateAuthority
    /// Lacks the roles whose certificates somebody else issues.
    private let issuing: [CARole: CertificateAuthority]
    private let bundles: [IntermediateCAKind: [UInt8]]
    private let crossCertificates: [IntermediateCAKind: [UInt8]]
    /// What was created, one line each.
    package private(set) var events: [String] = []

    package static func operatorDirectory(_ directory: StateDirectory) -> String { directory.root + "/operator" }

    /// Whether this machine has the authorities' keys.
    package static func areOnThisMachine(_ directory: StateDirectory) -> Bool { FileSystem.mayExist(directory.pki + "/agent-ca.key") }

    /// For the first enrollment, which creates missing CAs. Creating them anywhere else would start a second cluster with
    /// the same name.
    package static func creatingIfMissing(_ directory: StateDirectory, _ inventory: Inventory) throws(PKIError) -> ClusterCAs {
        try ClusterCAs(directory, inventory, makesMissing: true)
    }

    /// Loads the authorities.
    package init(_ directory: StateDirectory, _ inventory: Inventory) throws(PKIError) {
        try self.init(directory, inventory, makesMissing: false)
    }

    private init(_ directory: StateDirectory, _ inventory: Inventory, makesMissing: Bool) throws(PKIError) {
        self.directory = directory
        self.inventory = inventory
        now = Int64(Clock.wall() / 1_000_000_000)
        if makesMissing {
            try directory.create()
            try PKIFileSystem.makeDirectories(directory.pki)
        }
        var made: [String] = []
        let note = makesMissing ? { (what: String) in made.append(what) } : nil
        agents = try Self.loadOrCreateCA("agent", 10 * Self.year, directory, inventory, now, note)
        var issuing: [CARole: CertificateAuthority] = [:]
        var bundles: [IntermediateCAKind: [UInt8]] = [:]
        var bridges: [IntermediateCAKind: [UInt8]] = [:]
        func take(_ store: CAStore, _ role: IntermediateCAKind) { (bundles[role], bridges[role]) = (store.bundle, store.crossCertificate) }
        take(try CAStore(directory.pki, .agent), .agent)
        for role in CARole.allCases {
            let settings = role.settings(inventory)
            if let given = try ExternalCA(settings, now: now) {
                issuing[role] = given.ca
                bundles[IntermediateCAKind(role)] = given.bundle
            } else if settings.externalDirectory == nil && !settings.isNone {
                let own = try Self.loadOrCreateCA(role.rawValue, settings.lifetime / Self.second, directory, inventory, now, note)
                issuing[role] = own
                take(try CAStore(directory.pki, IntermediateCAKind(role)), IntermediateCAKind(role))
            }
        }
        if let given = try ExternalOperatorCertificate(inventory, to: directory.client, now: now) { bundles[.client] = given.bundle }
        (self.issuing, self.bundles, self.crossCertificates) = (issuing, bundles, bridges)
        events = made
        try renewOperatorCertificates()
    }

    private static func loadOrCreateCA(
        _ role: String, _ seconds: Int64, _ directory: StateDirectory, _ inventory: Inventory, _ now: Int64,
        _ made: ((String) -> Void)?
    ) throws(PKIError) -> CertificateAuthority {
        let certificate = "\(directory.pki)/\(role)-ca.crt"
        let key = "\(directory.pki)/\(role)-ca.key"
        let (hasCertificate, hasKey) = (try PKIFileSystem.exists(certificate), try PKIFileSystem.exists(key))
        if hasCertificate || hasKey {
            // What a crash left between two renames is finished first.
            do throws(PKIError) { if let held = IntermediateCAKind(rawValue: role) { _ = try CAStore(directory.pki, held) } } catch {
                throw incompletePairError(certificate, key) ?? error
            }
            if let missing = incompletePairError(certificate, key) { throw missing }
            guard let first = try Certificate.load(certificate).first else { throw .noCertificate(source: certificate) }
            guard first.secondsLeft(now: now) > 0 else {
                let remedy =
                    role == "agent"
                    ? "; move it and its key aside, run `covey agent release` on every host, then covey enroll HOST --release TOKEN" : ""
                throw .library(what: certificate, reason: "the CA has expired\(remedy)")
            }
            return try CertificateAuthority(certificate: first, key: PrivateKey.load(key, mustBePrivate: true))
        }
        guard let made else {
            throw .library(
                what: certificate,
                reason: "does not exist. The CAs are on the machine where `covey enroll` was first run; to manage the cluster from "
                    + "this machine: covey operator request")
        }
        let ca = try CertificateAuthority.create(
            name: "\(inventory.name) \(role) CA", organizations: [inventory.name], now: now, validitySeconds: seconds)
        try PKIFileSystem.write(ca.key.pem, to: key, mode: 0o600)
        try PKIFileSystem.write(ca.certificate.pem, to: certificate, mode: 0o644)
        made("created the \(role) CA in \(directory.pki)")
        return ca
    }

    /// A folder that was copied or put back in part.
    private static func incompletePairError(_ certificate: String, _ key: String) -> PKIError? {
        [certificate, key].first { !FileSystem.mayExist($0) }.map {
            .library(
                what: $0,
                reason: "does not exist, but the CA's other file (key or certificate) does. Nothing was changed. Restore the file "
                    + "from a copy of this directory, or restore all CAs from a backup: covey ca import")
        }
    }

    /// Renewed at two thirds of its life, whenever the operator does something.
    private mutating func renewOperatorCertificates() throws(PKIError) {
        var places = [(Self.operatorDirectory(directory), "agent", "operator", agents, Self.year)]
        if let clients = issuing[.client] {
            // When users are enabled, a certificate with this name is the user root.
            places.append((directory.client, "client", "root", clients, inventory.leafLifetime / Self.second))
        }
        for (place, file, name, ca, seconds) in places {
            try PKIFileSystem.makeDirectories(place)
            let trusted = bundle(file == "client" ? .client : .agent)
            // While an authority is being replaced, both are trusted.
            if try PKIFileSystem.readIfExists(place + "/ca.crt") != trusted {
                try PKIFileSystem.write(trusted, to: place + "/ca.crt", mode: 0o644)
            }
            let path = "\(place)/\(file).crt"
            // A certificate that cannot be read is replaced.
            if let there = try? Certificate.load(path).first, now - there.notBefore < seconds * 2 / 3,
                try PKIFileSystem.exists("\(place)/\(file).key"),
                CertificateChainVerifier.verificationError([there], trusted: [ca.certificate], usages: [.client], at: now) == nil
            {
                continue
            }
            let key = try PrivateKey.generate()
            let profile = CertificateTemplate(
                commonName: name, organizations: [inventory.name], usages: [.client], now: now, validitySeconds: seconds
            )
            let leaf = try ca.issue(profile, for: key)
            try recordIssued(leaf, file == "client" ? .client : .agent, OperatorCertificateGrant.owner("root"))
            try PKIFileSystem.write(key.pem, to: "\(place)/\(file).key", mode: 0o600)
            try PKIFileSystem.write(leaf.pem, to: path, mode: 0o644)
            events.append("issued the operator's \(file) certificate")
        }
    }

    // MARK: Issuing

    /// Only the key is taken from the request. Names and addresses come from the inventory.
    package func issue(_ kind: String, _ host: Inventory.Host, _ pem: [UInt8]) throws(PKIError) -> Certificate {
        let request = try CertificateSigningRequest(pem: pem)
        guard request.commonName == host.name else {
            throw .malformedRequest(reason: "the CSR is for \"\(request.commonName)\", not for \(host.name)")
        }
        guard let kind = CertificateKind(rawValue: kind) else {
            throw .malformedRequest(reason: "unknown certificate kind \(kind)")
        }
        guard let root = issuing[kind.ca] else { throw externalCAError(IntermediateCAKind(kind.ca)) }
        let leaf = try root.issue(kind.profile(host, inventory, now: now), for: request)
        try recordIssued(leaf, IntermediateCAKind(kind.ca), host.name)
        return leaf
    }

    /// Records every certificate, because one that is not in the book could not be revoked after its host is gone.
    package func recordIssued(_ certificate: Certificate, _ ca: IntermediateCAKind, _ owner: String) throws(PKIError) {
        try issuedIndex.add([.init(certificate, by: ca, owner: owner)], now: now)
    }

    package var issuedIndex: IssuedCertificateIndex { IssuedCertificateIndex(directory.pki + "/issued") }
    package var revoked: IssuedCertificateIndex { IssuedCertificateIndex(directory.pki + "/revoked") }

    /// The authorities that hosts must trust for this role; empty when hosts find them in their own folders.
    package func bundle(_ role: IntermediateCAKind) -> [UInt8] { bundles[role] ?? localCA(role)?.certificate.pem ?? [] }

    /// Appended to each certificate that the authority issues, so that whoever trusts only the previous authority accepts it, too.
    package func crossCertificate(_ role: IntermediateCAKind) -> [UInt8] { crossCertificates[role] ?? [] }

    /// `kind`: the kind of a member's certificate.
    package func crossCertificate(for kind: String) -> [UInt8] {
        CertificateKind(rawValue: kind).map { crossCertificate(IntermediateCAKind($0.ca)) } ?? []
    }

    /// Nil when nobody here has the key.
    package func localCA(_ role: IntermediateCAKind) -> CertificateAuthority? {
        switch role {
        case .client: issuing[.client]
        case .peer: issuing[.peer]
        case .agent: agents
        }
    }

    package var clients: CertificateAuthority { root(.client) }

    /// Callers have checked that it is there.
    package func root(_ role: CARole) -> CertificateAuthority {
        guard let own = issuing[role] else { unreachable("\(role.rawValue) certificates are issued externally") }
        return own
    }

    private func externalCAError(_ role: IntermediateCAKind) -> PKIError {
        .library(what: "spec.tls.\(role.rawValue)CA", reason: "has mode external or none, so Covey does not have this CA's key")
    }

    /// Certifies a host that will issue certificates in the name of the root. It may only issue leaves, and only as long as the
    /// root is valid.
    package func issueIntermediateCA(_ role: IntermediateCAKind, _ host: Inventory.Host, _ pem: [UInt8]) throws(PKIError) -> Certificate {
        let request = try CertificateSigningRequest(pem: pem)
        guard request.commonName == host.name else {
            throw .malformedRequest(reason: "the CSR is for \"\(request.commonName)\", not for \(host.name)")
        }
        guard let root = localCA(role) else { throw externalCAError(role) }
        guard root.certificate.pathLength != 0 else {
            throw .library(
                what: root.certificate.subject,
                reason: "does not allow intermediate CAs (pathlen 0); do not configure any host to hold one")
        }
        // The name tells which authority it is, because one may replace another.
        let isOwn = CARole(rawValue: role.rawValue)?.settings(inventory).files == nil
        let name = isOwn ? root.certificate.commonName : "\(inventory.name) \(role.rawValue) CA"
        var profile = CertificateTemplate(
            commonName: CARotation.issuing(name, by: host.name), organizations: [inventory.name], usages: [],
            isCA: true, now: now, validitySeconds: 0)
        profile.pathLength = 0
        profile.permittedSubject = ([inventory.name], [Certificate.hostUnit])
        profile.notAfter = root.certificate.notAfter
        return try root.issue(profile, for: request)
    }

    package func issueAgent(_ host: Inventory.Host, _ pem: [UInt8]) throws(PKIError) -> Certificate {
        let request = try CertificateSigningRequest(pem: pem)
        guard request.commonName == AgentIdentity.commonName(host.name) else {
            throw .malformedRequest(reason: "the CSR is for \"\(request.commonName)\", not for the agent on \(host.name)")
        }
        let leaf = try agents.issue(AgentIdentity.profile(host, inventory.name, now: now), for: request)
        try recordIssued(leaf, .agent, host.name)
        return leaf
    }
}
