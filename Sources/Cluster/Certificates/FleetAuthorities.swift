// What the operator's machine stores for a cluster: its authorities, and the operator's own identity.
//
//     .covey/main/pki/          agent-ca, client-ca, peer-ca: .crt and .key (0600); issued, revoked: see CertificateBook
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

package struct FleetAuthorities {
    private static let second: Int64 = 1_000_000_000
    private static let year: Int64 = 365 * 86_400

    package let folder: StateFolder
    package let inventory: Inventory
    package let now: Int64
    package let agents: CertificateAuthority
    /// Lacks the roles whose certificates somebody else issues.
    private let issuing: [AuthorityRole: CertificateAuthority]
    private let bundles: [HeldAuthority: [UInt8]]
    private let bridges: [HeldAuthority: [UInt8]]
    /// What was created, one line each.
    package private(set) var events: [String] = []

    package static func operatorFolder(_ folder: StateFolder) -> String { folder.root + "/operator" }

    /// Whether this machine has the authorities' keys.
    package static func areHere(_ folder: StateFolder) -> Bool { FileSystem.exists(folder.pki + "/agent-ca.key") }

    /// For the first enrolment, which creates missing authorities. Anywhere else that would start a second cluster that takes
    /// itself for the first.
    package static func making(_ folder: StateFolder, _ inventory: Inventory) throws(PKIError) -> FleetAuthorities {
        try FleetAuthorities(folder, inventory, makesMissing: true)
    }

    /// Loads the authorities.
    package init(_ folder: StateFolder, _ inventory: Inventory) throws(PKIError) {
        try self.init(folder, inventory, makesMissing: false)
    }

    private init(_ folder: StateFolder, _ inventory: Inventory, makesMissing: Bool) throws(PKIError) {
        self.folder = folder
        self.inventory = inventory
        now = Int64(Clock.wall() / 1_000_000_000)
        if makesMissing {
            try folder.make()
            try PKIFile.makeDirectories(folder.pki)
        }
        var made: [String] = []
        let note = makesMissing ? { (what: String) in made.append(what) } : nil
        agents = try Self.authority("agent", 10 * Self.year, folder, inventory, now, note)
        var issuing: [AuthorityRole: CertificateAuthority] = [:]
        var bundles: [HeldAuthority: [UInt8]] = [:]
        var bridges: [HeldAuthority: [UInt8]] = [:]
        func take(_ shelf: AuthorityShelf, _ role: HeldAuthority) { (bundles[role], bridges[role]) = (shelf.bundle, shelf.bridge) }
        take(try AuthorityShelf(folder.pki, .agent), .agent)
        for role in AuthorityRole.allCases {
            let settings = role.settings(inventory)
            if let given = try GivenAuthority(settings, now: now) {
                issuing[role] = given.authority
                bundles[HeldAuthority(role)] = given.bundle
            } else if settings.leaves == nil && !settings.isNone {
                let own = try Self.authority(role.rawValue, settings.lifetime / Self.second, folder, inventory, now, note)
                issuing[role] = own
                take(try AuthorityShelf(folder.pki, HeldAuthority(role)), HeldAuthority(role))
            }
        }
        if let given = try GivenClient(inventory, to: folder.client, now: now) { bundles[.client] = given.bundle }
        (self.issuing, self.bundles, self.bridges) = (issuing, bundles, bridges)
        events = made
        try operatorIdentity()
    }

    private static func authority(
        _ role: String, _ seconds: Int64, _ folder: StateFolder, _ inventory: Inventory, _ now: Int64,
        _ made: ((String) -> Void)?
    ) throws(PKIError) -> CertificateAuthority {
        let certificate = "\(folder.pki)/\(role)-ca.crt"
        let key = "\(folder.pki)/\(role)-ca.key"
        if FileSystem.exists(certificate) || FileSystem.exists(key) {
            // What a crash left between two renames is finished first.
            do throws(PKIError) { if let held = HeldAuthority(rawValue: role) { _ = try AuthorityShelf(folder.pki, held) } } catch {
                throw half(certificate, key) ?? error
            }
            if let missing = half(certificate, key) { throw missing }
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
        let authority = try CertificateAuthority.create(
            name: "\(inventory.name) \(role) CA", organizations: [inventory.name], now: now, validitySeconds: seconds)
        try PKIFile.write(authority.key.pem, to: key, mode: 0o600)
        try PKIFile.write(authority.certificate.pem, to: certificate, mode: 0o644)
        made("created the \(role) CA in \(folder.pki)")
        return authority
    }

    /// A folder that was copied or put back in part.
    private static func half(_ certificate: String, _ key: String) -> PKIError? {
        [certificate, key].first { !FileSystem.exists($0) }.map {
            .library(
                what: $0,
                reason: "does not exist, but the CA's other file (key or certificate) does. Nothing was changed. Restore the file "
                    + "from a copy of this directory, or restore all CAs from a backup: covey ca import")
        }
    }

    /// Renewed at two thirds of its life, whenever the operator does something.
    private mutating func operatorIdentity() throws(PKIError) {
        var places = [(Self.operatorFolder(folder), "agent", "operator", agents, Self.year)]
        if let clients = issuing[.client] {
            // When users are enabled, a certificate with this name is the user root.
            places.append((folder.client, "client", "root", clients, inventory.leafLifetime / Self.second))
        }
        for (place, file, name, authority, seconds) in places {
            try PKIFile.makeDirectories(place)
            let trusted = bundle(file == "client" ? .client : .agent)
            // While an authority is being replaced, both are trusted.
            if (try? FileSystem.read(place + "/ca.crt")) != trusted { try PKIFile.write(trusted, to: place + "/ca.crt", mode: 0o644) }
            let path = "\(place)/\(file).crt"
            // A certificate that cannot be read is replaced.
            if let there = try? Certificate.load(path).first, now - there.notBefore < seconds * 2 / 3,
                FileSystem.exists("\(place)/\(file).key"),
                CertificateChain.problem([there], trusted: [authority.certificate], usages: [.client], at: now) == nil
            {
                continue
            }
            let key = try PrivateKey.generate()
            let profile = CertificateProfile(
                commonName: name, organizations: [inventory.name], usages: [.client], now: now, validitySeconds: seconds
            )
            let leaf = try authority.issue(profile, for: key)
            try note(leaf, file == "client" ? .client : .agent, OperatorGrant.owner("root"))
            try PKIFile.write(key.pem, to: "\(place)/\(file).key", mode: 0o600)
            try PKIFile.write(leaf.pem, to: path, mode: 0o644)
            events.append("issued the operator's \(file) certificate")
        }
    }

    // MARK: Issuing

    /// Only the key is taken from the request. Names and addresses come from the inventory.
    package func issue(_ kind: String, _ host: Inventory.Host, _ pem: [UInt8]) throws(PKIError) -> Certificate {
        let request = try SigningRequest(pem: pem)
        guard request.commonName == host.name else {
            throw .malformedRequest(reason: "the CSR is for \"\(request.commonName)\", not for \(host.name)")
        }
        guard let kind = LeafKind(rawValue: kind) else {
            throw .malformedRequest(reason: "unknown certificate kind \(kind)")
        }
        guard let root = issuing[kind.authority] else { throw isElsewhere(HeldAuthority(kind.authority)) }
        let leaf = try root.issue(kind.profile(host, inventory, now: now), for: request)
        try note(leaf, HeldAuthority(kind.authority), host.name)
        return leaf
    }

    /// Records every certificate, because one that is not in the book could not be revoked after its host is gone.
    package func note(_ certificate: Certificate, _ authority: HeldAuthority, _ owner: String) throws(PKIError) {
        try book.add([.init(certificate, by: authority, owner: owner)], now: now)
    }

    package var book: CertificateBook { CertificateBook(folder.pki + "/issued") }
    package var revoked: CertificateBook { CertificateBook(folder.pki + "/revoked") }

    /// The authorities that hosts must trust for this role; empty when hosts find them in their own folders.
    package func bundle(_ role: HeldAuthority) -> [UInt8] { bundles[role] ?? own(role)?.certificate.pem ?? [] }

    /// Appended to each certificate that the authority issues, so that whoever trusts only the previous authority accepts it, too.
    package func bridge(_ role: HeldAuthority) -> [UInt8] { bridges[role] ?? [] }

    /// `kind`: the kind of a member's certificate.
    package func bridge(for kind: String) -> [UInt8] { LeafKind(rawValue: kind).map { bridge(HeldAuthority($0.authority)) } ?? [] }

    /// Nil when nobody here has the key.
    package func own(_ role: HeldAuthority) -> CertificateAuthority? {
        switch role {
        case .client: issuing[.client]
        case .peer: issuing[.peer]
        case .agent: agents
        }
    }

    package var clients: CertificateAuthority { root(.client) }

    /// Callers have checked that it is there.
    package func root(_ role: AuthorityRole) -> CertificateAuthority {
        guard let own = issuing[role] else { unreachable("\(role.rawValue) certificates are issued externally") }
        return own
    }

    private func isElsewhere(_ role: HeldAuthority) -> PKIError {
        .library(what: "spec.tls.\(role.rawValue)CA", reason: "has mode external or none, so Covey does not have this CA's key")
    }

    /// Certifies a host that will issue certificates in the name of the root. It may only issue leaves, and only as long as the
    /// root is valid.
    package func issueAuthority(_ role: HeldAuthority, _ host: Inventory.Host, _ pem: [UInt8]) throws(PKIError) -> Certificate {
        let request = try SigningRequest(pem: pem)
        guard request.commonName == host.name else {
            throw .malformedRequest(reason: "the CSR is for \"\(request.commonName)\", not for \(host.name)")
        }
        guard let root = own(role) else { throw isElsewhere(role) }
        guard root.certificate.pathLength != 0 else {
            throw .library(
                what: root.certificate.subject,
                reason: "does not allow intermediate CAs (pathlen 0); do not configure any host to hold one")
        }
        // The name tells which authority it is, because one may replace another.
        let isOwn = AuthorityRole(rawValue: role.rawValue)?.settings(inventory).files == nil
        let name = isOwn ? root.certificate.commonName : "\(inventory.name) \(role.rawValue) CA"
        var profile = CertificateProfile(
            commonName: Rotation.issuing(name, by: host.name), organizations: [inventory.name], usages: [],
            isAuthority: true, now: now, validitySeconds: 0)
        profile.pathLength = 0
        profile.certifiesOnly = ([inventory.name], [Certificate.hostUnit])
        profile.notAfter = root.certificate.notAfter
        return try root.issue(profile, for: request)
    }

    package func issueAgent(_ host: Inventory.Host, _ pem: [UInt8]) throws(PKIError) -> Certificate {
        let request = try SigningRequest(pem: pem)
        guard request.commonName == AgentIdentity.commonName(host.name) else {
            throw .malformedRequest(reason: "the CSR is for \"\(request.commonName)\", not for the agent on \(host.name)")
        }
        let leaf = try agents.issue(AgentIdentity.profile(host, inventory.name, now: now), for: request)
        try note(leaf, .agent, host.name)
        return leaf
    }
}
