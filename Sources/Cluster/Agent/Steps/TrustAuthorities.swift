// Changes which authorities this host trusts while one authority replaces another. The operator sends a bundle; the host compares
// it with its own certificates, puts it into effect without a restart, and checks its own port. If the check fails, the old bundle
// is restored.
//
// A bundle that would reject the host's own certificates is refused, whoever orders it. Every other host has the same bundle, and
// would refuse this host.

import Certificates
import Crypto
import GRPC
import Host
import Inventory
import Linux
import Operations
import Planner
import Primitives
import Protobuf

struct TrustAuthorities: OrderedStep, HostStep {
    typealias Order = TrustOrder

    private let order: Authorised<Ordered<TrustOrder>>
    private let host: HostKeeper
    private var wanted: TrustOrder { order.wanted() }
    private var pem: [UInt8] { Array(wanted.bundle.utf8) }
    private var authorities: [Certificate] = []
    /// Restores the old bundle.
    private var wayBack: (() throws(GRPCStatus) -> Void)?

    init(_ order: Authorised<Ordered<TrustOrder>>, _ host: HostKeeper) { (self.order, self.host) = (order, host) }

    mutating func look() throws(GRPCStatus) -> String? {
        let pem = pem
        authorities = try host.perform { () throws(PKIError) in try Certificate.chain(pem: pem, source: "the bundle") }
        guard authorities.allSatisfy(\.isAuthority) else {
            throw GRPCStatus(.invalidArgument, "the bundle contains a certificate that is not a CA certificate")
        }
        try refuseOwnEnd()
        guard host.trustFile(wanted.role, order.cluster).map({ (try? FileSystem.read($0)) == pem }) == true, try unproven() == nil
        else { return nil }
        return names
    }

    mutating func act() throws(GRPCStatus) -> String {
        let (pem, role, cluster, host) = (pem, wanted.role, order.cluster, host)
        // This bundle is passed on to the hosts for which this one issues certificates.
        let held = "\(host.folders.authorities(cluster))/\(role.rawValue).bundle"
        if FileSystem.exists(held) { try host.perform { () throws(SystemError) in try FileSystem.write(pem, to: held, mode: 0o644) } }
        if let member = AuthorityRole(rawValue: role.rawValue) {
            let link = host.folders.tls(cluster)
            let before = host.linkTarget(link)
            wayBack = { () throws(GRPCStatus) in try host.pointLink(link, to: before) }
            try host.switchBundle(cluster, member, pem)
        } else {
            let file = host.folders.authority
            let before = try host.perform { () throws(SystemError) in try FileSystem.read(file) }
            wayBack = { () throws(GRPCStatus) in
                try host.perform { () throws(SystemError) in try FileSystem.write(before, to: file, mode: 0o644) }
            }
            try host.perform { () throws(SystemError) in try FileSystem.write(pem, to: file, mode: 0o644) }
            try host.perform { () throws(SystemError) in try FileSystem.syncParent(of: file) }
        }
        host.crashPoint("trust/switched")
        return names
    }

    /// A server reads its files again before the next handshake, so one look is enough.
    func prove() throws(GRPCStatus) {
        guard let failure = try unproven() else { return host.cluster(order.cluster).generations.removeOld() }
        try wayBack?()
        throw GRPCStatus(.failedPrecondition, "\(host.host.name): \(failure); the previous CA bundle was restored")
    }

    private var names: String { "trusts " + authorities.map(\.commonName).joined(separator: ", ") }

    private func refuseOwnEnd() throws(GRPCStatus) {
        let (host, cluster, authorities) = (host, order.cluster, authorities)
        guard let role = AuthorityRole(rawValue: wanted.role.rawValue) else {
            return try host.perform { () throws(PKIError) in
                let chain = try Certificate.load(host.folders.certificate), key = try PrivateKey.load(host.folders.key)
                let problem = AgentIdentity.problem(chain, key, trusted: authorities, host.host, now: host.now)
                if let problem {
                    throw PKIError.library(what: "the agent certificate", reason: "\(problem) under the new CA bundle")
                }
            }
        }
        guard let inventory = host.storedInventory(cluster), let me = inventory.hosts.first(where: { $0.name == host.host.name }) else {
            throw GRPCStatus(.failedPrecondition, "\(host.host.name) has no member of \(cluster)")
        }
        try host.perform { () throws(PKIError) in
            for kind in LeafKind.allCases where kind.authority == role {
                let chain = try Certificate.load("\(host.folders.tls(cluster))/\(kind.rawValue).crt")
                if let problem = kind.problem(chain, nil, trusted: authorities, me, inventory, now: host.now) {
                    throw PKIError.library(what: "this host's \(kind.rawValue) certificate", reason: "\(problem) under the new CA bundle")
                }
            }
        }
    }

    /// Why the port does not accept certificates of exactly these authorities; nil when it does, or when nothing runs there.
    private func unproven() throws(GRPCStatus) -> String? {
        // Upstream's server reads the bundle at its next start, which the caller orders.
        if wanted.role != .agent, host.storedInventory(order.cluster)?.installedProgram != nil { return nil }
        guard let taken = try host.taken(wanted.role, order.cluster) else { return nil }
        return taken == Set(authorities.map(\.commonName))
            ? nil : "the port accepts certificates issued by \(taken.sorted().joined(separator: " and "))"
    }
}

extension HostKeeper {
    /// Nil when the host has no member.
    fileprivate func trustFile(_ role: HeldAuthority, _ cluster: String) -> String? {
        guard let role = AuthorityRole(rawValue: role.rawValue) else { return folders.authority }
        let file = "\(folders.tls(cluster))/\(role.bundle)"
        return FileSystem.exists(file) ? file : nil
    }

    /// The common names of the authorities that a port of this host says it accepts. Nil when nothing listens there.
    fileprivate func taken(_ role: HeldAuthority, _ cluster: String) throws(GRPCStatus) -> Set<String>? {
        var probe = HandshakeProbe(
            trustedCA: folders.authority, certificate: folders.certificate, key: folders.key, speaksHTTP2: true)
        var (address, port, name) = (host.address, host.port, host.address)
        if let role = AuthorityRole(rawValue: role.rawValue) {
            let unit = try perform { () throws(BackendError) in try backend.state(cluster) }
            guard unit.active == "active", let inventory = storedInventory(cluster),
                let me = inventory.hosts.first(where: { $0.name == host.name })
            else { return nil }
            probe = .of(role, folders.tls(cluster))
            (address, port, name) = (inventory.dialledLocally(me), role == .client ? me.clientPort : me.peerPort, me.address)
        }
        do throws(HandshakeProbe.Failure) {
            return Set(try probe.meetPatiently(address, port, name: name).takes.map(DistinguishedName.common))
        } catch { throw GRPCStatus(.failedPrecondition, "\(host.name) port \(port): \(error)") }
    }

    /// As with new certificates, everything else is copied unchanged into a new folder.
    fileprivate func switchBundle(_ cluster: String, _ role: AuthorityRole, _ pem: [UInt8]) throws(GRPCStatus) {
        let (current, next) = (folders.tls(cluster), folders.configuration(cluster) + "/tls-trust")
        // For a side without TLS there is nothing.
        let bundles = AuthorityRole.allCases.filter { FileSystem.exists("\(current)/\($0.bundle)") }
        let leaves = LeafKind.allCases.filter { FileSystem.exists("\(current)/\($0.rawValue).crt") }
        let generations = self.cluster(cluster).generations
        generations.remove(next)
        let serial = try perform { () throws(PKIError) in
            try PKIFile.makeDirectories(next, mode: 0o750)
            for other in bundles {
                let bytes = other == role ? pem : try PKIFile.read("\(current)/\(other.bundle)")
                try PKIFile.write(bytes, to: "\(next)/\(other.bundle)", mode: 0o644)
            }
            for kind in leaves {
                for (ending, mode) in [("crt", 0o644), ("key", 0o600)] as [(String, UInt32)] {
                    let name = "\(kind.rawValue).\(ending)"
                    try PKIFile.write(try PKIFile.read("\(current)/\(name)"), to: "\(next)/\(name)", mode: mode)
                }
            }
            return Hexadecimal.encode(try Certificate.load("\(next)/\(leaves.first?.rawValue ?? "").crt")[0].serial)
        }
        try generations.giveAll(next)
        try generations.enter(generations.new(serial), from: next)
    }

    /// What this host trusts and accepts, and who issued its certificates, for the rotation of an authority.
    func trust(_ role: HeldAuthority, _ cluster: String) throws(GRPCStatus) -> Rotation.Host {
        // A file that cannot be read names no trusted authority.
        func names(_ path: String?) -> Set<String>? { path.flatMap { try? Certificate.load($0) }.map { Set($0.map(\.commonName)) } }
        func issuer(_ path: String) -> String? { (try? Certificate.load(path).first).map { DistinguishedName.common($0.issuer) } }
        var issuers: [String?] = [issuer("\(folders.authorities(cluster))/\(role.rawValue).crt")]
        if let role = AuthorityRole(rawValue: role.rawValue) {
            issuers += LeafKind.allCases.filter { $0.authority == role }.map { issuer("\(folders.tls(cluster))/\($0.rawValue).crt") }
        } else {
            issuers.append(issuer(folders.certificate))
        }
        return Rotation.Host(
            trusts: names(trustFile(role, cluster)), takes: try taken(role, cluster), issuers: Set(issuers.compactMap { $0 }))
    }
}
