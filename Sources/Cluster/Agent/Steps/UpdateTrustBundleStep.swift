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

struct UpdateTrustBundleStep: JSONCommandStep, SynchronousStep {
    typealias Payload = TrustCAsCommand

    private let request: AuthorizedRequest<CommandRequest<TrustCAsCommand>>
    private let host: HostState
    private var command: TrustCAsCommand { request.payload() }
    private var pem: [UInt8] { Array(command.bundle.utf8) }
    private var caSet: [Certificate] = []
    /// Restores the old bundle.
    private var restorePreviousBundle: (() throws(GRPCStatus) -> Void)?

    init(_ request: AuthorizedRequest<CommandRequest<TrustCAsCommand>>, _ host: HostState) { (self.request, self.host) = (request, host) }

    mutating func alreadyDone() throws(GRPCStatus) -> String? {
        let pem = pem
        caSet = try host.perform { () throws(PKIError) in try Certificate.chain(pem: pem, source: "the bundle") }
        guard caSet.allSatisfy(\.isCA) else {
            throw GRPCStatus(.invalidArgument, "the bundle contains a certificate that is not a CA certificate")
        }
        try checkOwnCertificatesStayValid()
        guard let file = host.trustFile(command.role, request.cluster), try host.perform({ try FileSystem.readIfExists(file) }) == pem,
            try verificationFailure() == nil
        else { return nil }
        return names
    }

    mutating func act() throws(GRPCStatus) -> String {
        let (pem, role, cluster, host) = (pem, command.role, request.cluster, host)
        // This bundle is passed on to the hosts for which this one issues certificates.
        let held = "\(host.directories.intermediatesDirectory(cluster))/\(role.rawValue).bundle"
        if try host.exists(held) { try host.perform { () throws(SystemError) in try FileSystem.write(pem, to: held, mode: 0o644) } }
        if let member = CARole(rawValue: role.rawValue) {
            let link = host.directories.tls(cluster)
            let before = host.linkTarget(link)
            restorePreviousBundle = { () throws(GRPCStatus) in try host.pointLink(link, to: before) }
            try host.switchBundle(cluster, member, pem)
        } else {
            let file = host.directories.ca
            let before = try host.perform { () throws(SystemError) in try FileSystem.read(file) }
            restorePreviousBundle = { () throws(GRPCStatus) in
                try host.perform { () throws(SystemError) in try FileSystem.write(before, to: file, mode: 0o644) }
            }
            try host.perform { () throws(SystemError) in try FileSystem.write(pem, to: file, mode: 0o644) }
            try host.perform { () throws(SystemError) in try FileSystem.syncParent(of: file) }
        }
        host.crashPoint("trust/switched")
        return names
    }

    /// A server reads its files again before the next handshake, so one look is enough.
    func verify() throws(GRPCStatus) {
        guard let failure = try verificationFailure() else { return host.cluster(request.cluster).generations.removeOld() }
        try restorePreviousBundle?()
        throw GRPCStatus(.failedPrecondition, "\(host.host.name): \(failure); the previous CA bundle was restored")
    }

    private var names: String { "trusts " + caSet.map(\.commonName).joined(separator: ", ") }

    private func checkOwnCertificatesStayValid() throws(GRPCStatus) {
        let (host, cluster, caSet) = (host, request.cluster, caSet)
        guard let role = CARole(rawValue: command.role.rawValue) else {
            return try host.perform { () throws(PKIError) in
                let chain = try Certificate.load(host.directories.certificate), key = try PrivateKey.load(host.directories.key)
                let problem = AgentIdentity.problem(chain, key, trusted: caSet, host.host, now: host.now)
                if let problem {
                    throw PKIError.library(what: "the agent certificate", reason: "\(problem) under the new CA bundle")
                }
            }
        }
        guard let inventory = host.storedInventory(cluster), let me = inventory.hosts.first(where: { $0.name == host.host.name }) else {
            throw GRPCStatus(.failedPrecondition, "\(host.host.name) has no member of \(cluster)")
        }
        try host.perform { () throws(PKIError) in
            for kind in CertificateKind.allCases where kind.ca == role {
                let chain = try Certificate.load("\(host.directories.tls(cluster))/\(kind.rawValue).crt")
                if let problem = kind.problem(chain, nil, trusted: caSet, me, inventory, now: host.now) {
                    throw PKIError.library(what: "this host's \(kind.rawValue) certificate", reason: "\(problem) under the new CA bundle")
                }
            }
        }
    }

    /// Why the port does not accept certificates of exactly these authorities; nil when it does, or when nothing runs there.
    private func verificationFailure() throws(GRPCStatus) -> String? {
        // Upstream's server reads the bundle at its next start, which the caller orders.
        if command.role != .agent, host.storedInventory(request.cluster)?.installedBinary != nil { return nil }
        guard let taken = try host.acceptedCAs(command.role, request.cluster) else { return nil }
        return taken == Set(caSet.map(\.commonName))
            ? nil : "the port accepts certificates issued by \(taken.sorted().joined(separator: " and "))"
    }
}

extension HostState {
    /// Nil when the host has no member.
    fileprivate func trustFile(_ role: IntermediateCAKind, _ cluster: String) -> String? {
        guard let role = CARole(rawValue: role.rawValue) else { return directories.ca }
        let file = "\(directories.tls(cluster))/\(role.bundle)"
        return FileSystem.mayExist(file) ? file : nil
    }

    /// The common names of the authorities that a port of this host says it accepts. Nil when nothing listens there.
    fileprivate func acceptedCAs(_ role: IntermediateCAKind, _ cluster: String) throws(GRPCStatus) -> Set<String>? {
        var probe = HandshakeProbe(
            trustedCA: directories.ca, certificate: directories.certificate, key: directories.key, usesHTTP2: true)
        var (address, port, name) = (host.address, host.port, host.address)
        if let role = CARole(rawValue: role.rawValue) {
            let unit = try perform { () throws(SupervisorError) in try backend.state(cluster) }
            guard unit.active == "active", let inventory = storedInventory(cluster),
                let me = inventory.hosts.first(where: { $0.name == host.name })
            else { return nil }
            probe = .of(role, directories.tls(cluster))
            (address, port, name) = (inventory.localAddress(me), role == .client ? me.clientPort : me.peerPort, me.address)
        }
        do throws(HandshakeProbe.Failure) {
            return Set(try probe.inspectPeerWithRetries(address, port, name: name).acceptedCAs.map(DistinguishedName.common))
        } catch { throw GRPCStatus(.failedPrecondition, "\(host.name) port \(port): \(error)") }
    }

    /// As with new certificates, everything else is copied unchanged into a new folder.
    fileprivate func switchBundle(_ cluster: String, _ role: CARole, _ pem: [UInt8]) throws(GRPCStatus) {
        let (current, next) = (directories.tls(cluster), directories.configuration(cluster) + "/tls-trust")
        // For a side without TLS there is nothing.
        let bundles = CARole.allCases.filter { FileSystem.mayExist("\(current)/\($0.bundle)") }
        let leaves = CertificateKind.allCases.filter { FileSystem.mayExist("\(current)/\($0.rawValue).crt") }
        let generations = self.cluster(cluster).generations
        try generations.remove(next)
        let serial = try perform { () throws(PKIError) in
            try PKIFileSystem.makeDirectories(next, mode: 0o750)
            for other in bundles {
                let bytes = other == role ? pem : try PKIFileSystem.read("\(current)/\(other.bundle)")
                try PKIFileSystem.write(bytes, to: "\(next)/\(other.bundle)", mode: 0o644)
            }
            for kind in leaves {
                for (ending, mode) in [("crt", 0o644), ("key", 0o600)] as [(String, UInt32)] {
                    let name = "\(kind.rawValue).\(ending)"
                    try PKIFileSystem.write(try PKIFileSystem.read("\(current)/\(name)"), to: "\(next)/\(name)", mode: mode)
                }
            }
            return Hexadecimal.encode(try Certificate.load("\(next)/\(leaves.first?.rawValue ?? "").crt")[0].serial)
        }
        try generations.chownAllToServer(next)
        try generations.activate(generations.newGenerationName(serial), from: next)
    }

    /// What this host trusts and accepts, and who issued its certificates, for the rotation of an authority.
    func trust(_ role: IntermediateCAKind, _ cluster: String) throws(GRPCStatus) -> CARotation.Host {
        // A file that cannot be read names no trusted authority.
        func names(_ path: String?) -> Set<String>? { path.flatMap { try? Certificate.load($0) }.map { Set($0.map(\.commonName)) } }
        func issuer(_ path: String) -> String? { (try? Certificate.load(path).first).map { DistinguishedName.common($0.issuer) } }
        var issuers: [String?] = [issuer("\(directories.intermediatesDirectory(cluster))/\(role.rawValue).crt")]
        if let role = CARole(rawValue: role.rawValue) {
            issuers += CertificateKind.allCases.filter { $0.ca == role }.map { issuer("\(directories.tls(cluster))/\($0.rawValue).crt") }
        } else {
            issuers.append(issuer(directories.certificate))
        }
        return CARotation.Host(
            trusts: names(trustFile(role, cluster)), accepts: try acceptedCAs(role, cluster), issuers: Set(issuers.compactMap { $0 }))
    }
}
