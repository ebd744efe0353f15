// A cluster's CAs and the operator's own identity, on the operator's machine.
//
//     .covey/main/pki/          agent-ca, client-ca, peer-ca: .crt and .key (0600); issued, revoked: see IssuedCertificateIndex
//     .covey/main/operator/     agent.crt, agent.key, ca.crt: for calling agents
//     .covey/main/client/       client.crt, client.key, ca.crt: for calling members
//
// Operators whom another operator admitted (`covey operator`) have only the last two, unless they are full operators.

import Advice
import Crypto
import Formats
import Inventory
import Linux
import Primitives
import Rules

package struct ClusterCAs: Sendable {
    private static let second: Int64 = 1_000_000_000
    private static let year: Int64 = 365 * 86_400

    package static var wallSeconds: Int64 { Int64(Clock.wall()) / second }

    package let directory: StateDirectory
    package let inventory: Inventory
    package let now: Int64
    package let agents: CertificateAuthority
    /// Lacks the roles that are external or without TLS, and those whose key was lost or whose CA has expired.
    private let issuing: [CAKind: CertificateAuthority]
    private let current: [CAKind: Certificate]
    private let bundles: [CAKind: [UInt8]]
    private let crossCertificates: [CAKind: [UInt8]]
    /// The CAs with which clients verify the members.
    package let bundleForClients: [UInt8]
    /// What was created, one line each.
    package private(set) var events: [String] = []

    package static func operatorDirectory(_ directory: StateDirectory) -> String { directory.root + "/operator" }

    /// Whether this machine has the CA keys.
    package static func areOnThisMachine(_ directory: StateDirectory) -> Bool { directory.disk.mayExist(directory.pki + "/agent-ca.key") }

    /// The name in this machine's grant. Nil if it has none, or its certificate is unreadable and is going to be replaced.
    package static func grantedName(_ directory: StateDirectory) -> String? {
        guard let leaf = try? directory.disk.pki.certificates(operatorDirectory(directory) + "/agent.crt")[0],
            case .operator(let name)? = Principal(commonName: leaf.commonName), !name.isEmpty
        else { return nil }
        return name
    }

    /// Creates missing CAs. Only enrollment may do this, because existing hosts would not trust a new CA.
    package static func creatingIfMissing(_ directory: StateDirectory, _ inventory: Inventory, now: Int64 = wallSeconds) throws(PKIError)
        -> ClusterCAs
    {
        try ClusterCAs(directory, inventory, now: now, makesMissing: true)
    }

    /// Loads the CAs.
    package init(_ directory: StateDirectory, _ inventory: Inventory, now: Int64 = wallSeconds) throws(PKIError) {
        try self.init(directory, inventory, now: now, makesMissing: false)
    }

    private init(_ directory: StateDirectory, _ inventory: Inventory, now: Int64, makesMissing: Bool) throws(PKIError) {
        self.directory = directory
        self.inventory = inventory
        self.now = now
        let files = directory.disk.pki
        let missingOwnCA = ExternalCA.missingFile(of: inventory, on: directory.disk)
        if makesMissing {
            if let missingOwnCA { throw missingOwnCA }
            try directory.create()
            try files.makeDirectories(directory.pki)
        }
        try SharedCAs(directory).finishUpdate()
        var issuing: [CAKind: CertificateAuthority] = [:]
        var current: [CAKind: Certificate] = [:]
        var bundles: [CAKind: [UInt8]] = [:]
        var crossCertificates: [CAKind: [UInt8]] = [:]
        var bundleForClients: [UInt8]?
        for kind in [CAKind.agent, .client, .peer] {
            let settings = CARole(rawValue: kind.rawValue)?.settings(inventory)
            if settings?.files != nil, missingOwnCA != nil { continue }
            let path = "\(directory.pki)/\(kind.rawValue)-ca"
            if let settings, let external = try ExternalCA(settings, now: now, files) {
                (issuing[kind], current[kind], bundles[kind]) = (external.ca, external.ca.certificate, external.bundle)
                crossCertificates[kind] = external.chain.flatMap(\.pem)
                // A move to the user's CA begins with a copy of Covey's, on whose cross-certificates running clients may depend.
                if try files.readIfExists(path + ".crt") == external.ca.certificate.pem {
                    crossCertificates[kind] = try CAStore(directory.pki, kind, on: directory.disk).crossCertificate
                }
                continue
            }
            if let settings, settings.externalDirectory != nil || settings.isNone { continue }
            if try !files.exists(path + ".crt") {
                guard try !files.exists(path + ".key") else { throw Self.incompletePair(missing: path + ".crt") }
                guard makesMissing else { throw Self.missingCA(path + ".crt", kind) }
                let ca = try CertificateAuthority.root(
                    kind, name: "\(inventory.name) \(kind.rawValue) CA", organizations: [inventory.name], uid: inventory.uid, now: now,
                    seconds: settings.map { $0.lifetime / Self.second } ?? 10 * Self.year)
                try files.write(ca.key.pem, to: path + ".key", mode: 0o600)
                try files.write(ca.certificate.pem, to: path + ".crt", mode: 0o644)
                events.append("created the \(kind.rawValue) CA in \(directory.pki)")
            }
            let store = try CAStore(directory.pki, kind, on: directory.disk)
            try Self.check(store.current, kind, path: path + ".crt", uid: inventory.uid, now: now)
            issuing[kind] = store.current.secondsLeft(now: now) > 0 ? try store.issuer() : nil
            current[kind] = store.current
            (bundles[kind], crossCertificates[kind]) = (store.bundle, store.crossCertificate)
            if kind == .client { bundleForClients = try store.bundleForClients() }
        }
        guard let agents = issuing[.agent] else { throw Self.incompletePair(missing: directory.pki + "/agent-ca.key") }
        if let external = try ExternalOperatorCertificate(inventory, to: directory.client, now: now, on: directory.disk) {
            bundles[.client] = external.bundle
        }
        (self.agents, self.issuing, self.current) = (agents, issuing, current)
        (self.bundles, self.crossCertificates) = (bundles, crossCertificates)
        self.bundleForClients = bundleForClients ?? bundles[.client] ?? []
        try renewOperatorCertificates()
        // By now, this machine can at least reach the agents.
        if let missingOwnCA { throw missingOwnCA }
    }

    private static func check(_ ca: Certificate, _ kind: CAKind, path: String, uid: String?, now: Int64) throws(PKIError) {
        if let uid, let owner = ca.clusterUID, owner != uid {
            throw .library(what: path, reason: "belongs to cluster \(owner), not to \(uid); check metadata.uid and --state-dir")
        }
        // The other CAs can be rotated through the agents.
        guard kind != .agent || ca.secondsLeft(now: now) > 0 else {
            let remedy = "move the CA and its key aside, then run: \(Remedy.enroll(host: nil, .reclaiming))"
            throw .library(what: path, reason: "the CA has expired according to this machine's clock. If that is right, \(remedy)")
        }
    }

    /// For a machine that has no credentials for a cluster.
    package static let noAccessAdvice = """
        For a new cluster: \(Remedy.enroll(host: nil))
        If another machine manages the cluster: \(Remedy.requestGrant(name: "NAME"))
        If that machine is lost: \(Remedy.importRecoveryKit()), or without a recovery kit: \(Remedy.enroll(host: nil, .reclaiming))
        """

    /// For a machine whose certificates the agents reject.
    package static func outdatedAdvice(_ path: String) -> String {
        "the CAs may have been rotated. If this machine has CA keys, fetch the new ones: \(Remedy.pull). "
            + "Otherwise get a new grant (\(Remedy.requestGrant(name: nil))), or move \(path) aside and run: "
            + "\(Remedy.enroll(host: nil, .reclaiming))"
    }

    /// The agent CA is loaded first, so a machine that lacks another one has had access.
    private static func missingCA(_ path: String, _ kind: CAKind) -> PKIError {
        let mode =
            "If the cluster uses a CA of yours, spec.tls.\(kind.rawValue)CA needs mode files or external: docs/how-to/use-your-own-ca.md\n"
        return .library(what: path, reason: "does not exist.\n\(kind == .agent ? "" : mode)\(noAccessAdvice)")
    }

    /// For a directory that was only partly copied or restored.
    private static func incompletePair(missing path: String) -> PKIError {
        .library(
            what: path,
            reason: "does not exist, but the CA's other file (key or certificate) does. Nothing was changed. Restore the file "
                + "from a copy of this directory, or restore all CAs from the recovery kit: \(Remedy.importRecoveryKit())")
    }

    /// Any command renews the operator's certificates once two thirds of their lifetime have passed.
    private mutating func renewOperatorCertificates() throws(PKIError) {
        let files = directory.disk.pki
        let granted = Self.grantedName(directory)
        // With authentication on, the common name of the client certificate is the user.
        let identities: [(kind: CAKind, directory: String, name: String, seconds: Int64)] = [
            (.agent, Self.operatorDirectory(directory), Principal.operator(granted ?? "").description, Self.year),
            (.client, directory.client, OperatorCertificateGrant.root, inventory.leafLifetime / Self.second),
        ]
        for (kind, place, name, seconds) in identities where current[kind] != nil {
            try files.makeDirectories(place)
            let trusted = kind == .client ? bundleForClients : bundle(kind)
            if try files.readIfExists(place + "/ca.crt") != trusted { try files.write(trusted, to: place + "/ca.crt", mode: 0o644) }
            guard let ca = issuing[kind] else { continue }
            let path = "\(place)/\(kind.rawValue)"
            // The members may not trust the user's new CA yet, so a certificate stays for as long as its own CA is in the file.
            let isOwnCA = kind == .client && inventory.clientCA.files != nil
            let issuers = isOwnCA ? try Certificate.chain(pem: bundle(kind)) : [ca.certificate]
            // A certificate or key that cannot be read is replaced.
            if let old = try? files.certificates(path + ".crt")[0], let key = try? files.key(path + ".key"), old.belongs(to: key),
                old.secondsLeft(now: now) > seconds / 3,
                CertificateChainVerifier.verificationError([old], trusted: issuers, usages: [.client], at: now) == nil
            {
                continue
            }
            let key = try PrivateKey.generate()
            var profile = CertificateTemplate(
                commonName: name, organizations: [inventory.name], usages: [.client], now: now, validitySeconds: seconds)
            profile.setUnits(uid: inventory.uid)
            profile.backdate(for: kind)
            if kind == .client { try profile.excludeFromPeerPorts(issuer: ca) }
            let leaf = try ca.issue(profile, for: key)
            try recordIssued(
                leaf, kind, OperatorCertificateGrant.owner(granted ?? OperatorCertificateGrant.root), hasCAKeys: kind == .agent)
            try files.write(key.pem, to: path + ".key", mode: 0o600)
            try files.write(leaf.pem, to: path + ".crt", mode: 0o644)
            events.append("issued the operator's \(kind.rawValue) certificate")
        }
    }

    // MARK: CAs and indexes

    package var issuedIndex: IssuedCertificateIndex { IssuedCertificateIndex(directory.pki + "/issued", on: directory.disk) }
    package var revoked: IssuedCertificateIndex { IssuedCertificateIndex(directory.pki + "/revoked", on: directory.disk) }

    /// The CAs that hosts must trust for this role; empty if hosts get them from an external directory.
    package func bundle(_ role: CAKind) -> [UInt8] { bundles[role] ?? [] }

    /// Appended to each certificate that the CA issues, so that clients that trust only the previous CA, or a root, accept it too.
    package func crossCertificate(_ role: CAKind) -> [UInt8] { crossCertificates[role] ?? [] }

    /// `kind` is server, peer or client.
    package func crossCertificate(for kind: String) -> [UInt8] {
        CertificateKind(rawValue: kind).map { crossCertificate(CAKind($0.ca)) } ?? []
    }

    /// The certificate of the current CA, even if its key was lost; nil if the role is external or without TLS.
    package func currentCA(_ role: CAKind) -> Certificate? { current[role] }

    package func hasExpired(_ role: CAKind) -> Bool { current[role].map { $0.secondsLeft(now: now) <= 0 } ?? false }

    /// Nil if this machine does not have the CA's key, or the CA has expired.
    package func localCA(_ role: CAKind) -> CertificateAuthority? { issuing[role] }

    /// Like `localCA`, but explains why the key is not here.
    package func issuer(_ role: CAKind) throws(PKIError) -> CertificateAuthority {
        if let ca = issuing[role] { return ca }
        guard current[role] != nil else {
            throw .library(what: "spec.tls.\(role.rawValue)CA", reason: "has mode external or none, so Covey does not have this CA's key")
        }
        guard !hasExpired(role) else {
            let remedy = "If that is right, replace it: \(Remedy.rotateCA(role: role.rawValue))"
            throw .library(what: "the \(role.rawValue) CA", reason: "has expired according to this machine's clock. \(remedy)")
        }
        throw .library(
            what: "\(directory.pki)/\(role.rawValue)-ca.key",
            reason:
                "does not exist, so this CA cannot issue certificates. If a colleague has it, ask for a grant with --full "
                + "(\(Remedy.requestGrant(name: "NAME"))). Otherwise restore it (\(Remedy.importRecoveryKit())), or replace the CA: "
                + Remedy.rotateCA(role: role.rawValue).description)
    }

    // MARK: Issuing. Only the key is taken from a request; names and addresses come from the inventory.

    /// Adds a certificate to the index, so that it can be revoked without its owner's help.
    package func recordIssued(_ certificate: Certificate, _ ca: CAKind, _ owner: String, hasCAKeys: Bool = false) throws(PKIError) {
        try issuedIndex.add([.init(certificate, by: ca, owner: owner, hasCAKeys: hasCAKeys)], now: now)
    }

    /// Issues a member's certificate. `inventory` replaces the one that the CAs were loaded with.
    package func issue(_ kind: String, _ host: Inventory.Host, _ pem: [UInt8], inventory: Inventory? = nil) throws(PKIError) -> Certificate
    {
        guard let kind = CertificateKind(rawValue: kind) else { throw .malformedRequest(reason: "unknown certificate kind \(kind)") }
        let request = try request(pem, commonName: host.name, of: host.name)
        return try issue(kind.profile(host, inventory ?? self.inventory, now: now), CAKind(kind.ca), request, owner: host.name)
    }

    func checkAllowsIntermediates(_ role: CARole) throws(PKIError) {
        guard let root = current[CAKind(role)], root.pathLength == 0 else { return }
        throw .library(what: root.subject, reason: "does not allow intermediate CAs (pathlen 0); set spec.tls.renewal: operator")
    }

    /// Issues a CA that can certify only the host's own names, cannot issue further CAs, and expires with the root.
    package func issueIntermediateCA(
        _ role: CARole, _ host: Inventory.Host, _ pem: [UInt8], inventory: Inventory? = nil
    ) throws(PKIError) -> Certificate {
        let (inventory, request) = (inventory ?? self.inventory, try request(pem, commonName: host.name, of: host.name))
        let root = try issuer(CAKind(role)).certificate
        try checkAllowsIntermediates(role)
        // CA rotation recognizes the root by the intermediate's name.
        let name = role.settings(inventory).files == nil ? root.commonName : "\(inventory.name) \(role.rawValue) CA"
        var profile = CertificateTemplate(
            commonName: CARotation.issuing(name, by: host.name), organizations: [inventory.name], usages: [], isCA: true, now: now,
            validitySeconds: root.notAfter - now)
        profile.setUnits(uid: inventory.uid, host: host.name)
        profile.pathLength = 0
        profile.permittedHosts = CertificateKind.intermediateNames(role, host, inventory)
        // Applications verify the client CA's chains, and those on gRPC's C core cannot check addresses. SECURITY.md has the cost.
        profile.constrainsAddresses = role == .peer
        return try issue(profile, CAKind(role), request, owner: host.name)
    }

    package func issueAgent(_ host: Inventory.Host, _ pem: [UInt8]) throws(PKIError) -> Certificate {
        let request = try request(pem, commonName: AgentIdentity.commonName(host.name), of: "the agent on \(host.name)")
        return try issue(AgentIdentity.profile(host, inventory, ca: agents.certificate, now: now), .agent, request, owner: host.name)
    }

    private func request(_ pem: [UInt8], commonName: String, of owner: String) throws(PKIError) -> CertificateSigningRequest {
        let request = try CertificateSigningRequest(pem: pem)
        guard request.commonName == commonName else {
            throw .malformedRequest(reason: "the CSR is for \"\(QuotedScalar.printable(request.commonName))\", not for \(owner)")
        }
        return request
    }

    private func issue(
        _ profile: CertificateTemplate, _ role: CAKind, _ request: CertificateSigningRequest, owner: String
    ) throws(PKIError) -> Certificate {
        let certificate = try issuer(role).issue(profile, for: request)
        try recordIssued(certificate, role, owner)
        return certificate
    }
}
