// Changes which CAs this host trusts during a CA rotation. The bundle takes effect without a restart. If the host's port then does not
// accept exactly these CAs, the old bundle is restored.
//
// A bundle that would reject the host's own certificates is refused, because the other hosts get the same bundle.

import AgentProtocol
import Crypto
import Host
import IO
import Linux
import Primitives
import Protobuf
import Rules

extension AgentPB.TrustCAsRequest: StepRequest {
    package var validationError: String? { CAKind(rawValue: role) == nil || bundle.isEmpty ? "a role and a bundle are required" : nil }
}

struct UpdateTrustBundleStep: SynchronousStep {
    static let method = RPC.Agent.trustCAs
    static func name(_ request: AgentPB.TrustCAsRequest) -> String { "trust" }

    let host: ManagedHost
    private let kind: CAKind
    private let pem: [UInt8]
    private var caSet: [Certificate] = []
    /// Restores the old bundle.
    private var restorePreviousBundle: (() throws(AgentError) -> Void)?

    init(_ request: AuthorizedRequest<AgentPB.TrustCAsRequest>, _ host: ManagedHost) {
        guard let kind = CAKind(rawValue: request.role) else { unreachable("the request was validated") }
        self.host = host
        self.kind = kind
        pem = request.bundle
    }

    mutating func alreadyDone() throws(AgentError) -> String? {
        let pem = pem
        caSet = try machine.perform { () throws(PKIError) in try Certificate.chain(pem: pem, source: "the bundle") }
        guard caSet.allSatisfy(\.isCA) else {
            throw AgentError(.invalidRequest, "the bundle contains a certificate that is not a CA certificate")
        }
        try checkOwnCertificatesStayValid()
        guard let file = machine.trustFile(kind), try machine.perform({ try machine.disk.readIfExists(file) }) == pem,
            try verificationFailure() == nil
        else { return nil }
        try updateIssuerBundle()
        return names
    }

    mutating func act() throws(AgentError) -> String {
        let (pem, role, machine) = (pem, kind, machine)
        if let member = CARole(rawValue: role.rawValue) {
            let link = machine.paths.tls
            let before = machine.linkTarget(link)
            restorePreviousBundle = { () throws(AgentError) in try machine.pointLink(link, to: before) }
            try machine.switchBundle(member, pem)
        } else {
            let file = machine.paths.ca
            let before = try machine.perform { () throws(SystemError) in try machine.disk.read(file) }
            restorePreviousBundle = { () throws(AgentError) in
                try machine.perform { () throws(SystemError) in try machine.disk.write(before, to: file, mode: 0o644) }
            }
            try machine.perform { () throws(SystemError) in try machine.disk.write(pem, to: file, mode: 0o644) }
        }
        machine.crashPoint("trust/switched")
        return names
    }

    /// A server reads its files again before the next handshake, so one probe is enough.
    func verify() throws(AgentError) {
        guard let failure = try verificationFailure() else {
            host.generations.removeOld()
            return try updateIssuerBundle()
        }
        try restorePreviousBundle?()
        throw AgentError(.refused, "\(machine.name): \(failure); the previous CA bundle was restored")
    }

    /// Renewals install the bundle that is stored with the intermediate CA.
    private func updateIssuerBundle() throws(AgentError) {
        let path = "\(machine.paths.intermediatesDirectory)/\(kind.rawValue).bundle"
        if try machine.exists(path) { try machine.write(pem, to: path, mode: 0o644) }
    }

    private var names: String { "trusts " + caSet.map(\.name).joined(separator: ", ") }

    private func checkOwnCertificatesStayValid() throws(AgentError) {
        guard let role = CARole(rawValue: kind.rawValue) else {
            return try machine.perform { () throws(PKIError) in
                let chain = try machine.pki.certificates(machine.paths.certificate), key = try machine.pki.key(machine.paths.key)
                let problem = AgentIdentity.problem(chain, key, trusted: caSet, machine.host, now: machine.now)
                if let problem {
                    throw PKIError.library(what: "the agent certificate", reason: "\(problem) under the new CA bundle")
                }
            }
        }
        guard let inventory = machine.renderedInventory, let me = inventory.hosts.first(where: { $0.name == machine.name }) else {
            throw AgentError(.refused, "\(machine.name) has no member of \(machine.cluster)")
        }
        try machine.perform { () throws(PKIError) in
            for kind in CertificateKind.allCases where kind.ca == role {
                let chain = try machine.pki.certificates("\(machine.paths.tls)/\(kind.rawValue).crt")
                // No bundle can harm one that has expired, and its successor may need this bundle first.
                guard chain[0].notAfter > machine.now else { continue }
                // A missing name is not the bundle's fault, and the certificate that adds it may need this bundle first.
                if let problem = kind.problem(chain, nil, trusted: caSet, me, inventory, now: machine.now, names: []) {
                    throw PKIError.library(what: "this host's \(kind.rawValue) certificate", reason: "\(problem) under the new CA bundle")
                }
            }
        }
    }

    /// Why the port does not accept certificates of exactly these CAs; nil when it does, or when nothing runs there.
    private func verificationFailure() throws(AgentError) -> String? {
        // etcd reads the bundle at its next start, which the coordinator requests.
        if kind != .agent, machine.renderedInventory?.engine.binary != nil { return nil }
        guard let taken = try machine.acceptedCAs(kind) else { return nil }
        return taken == Set(caSet.map(\.name))
            ? nil : "the port accepts certificates issued by \(taken.sorted().joined(separator: " and "))"
    }
}

extension Certificate {
    /// As it is derived from a handshake. The user's CAs need not have a common name.
    fileprivate var name: String { DistinguishedName.common(subject) }
}

extension Machine {
    /// Nil when the host has no member.
    fileprivate func trustFile(_ role: CAKind) -> String? {
        guard let role = CARole(rawValue: role.rawValue) else { return paths.ca }
        let file = "\(paths.tls)/\(role.bundle)"
        return disk.mayExist(file) ? file : nil
    }

    /// The common names of the CAs that a port of this host says it accepts. Nil when nothing listens there, or its
    /// certificate has expired, so that nobody can connect.
    fileprivate func acceptedCAs(_ role: CAKind) throws(AgentError) -> Set<String>? {
        var probe = HandshakeProbe.ofAgent(paths)
        var (address, port, name) = (host.address, host.port, host.address)
        if let role = CARole(rawValue: role.rawValue) {
            let unit = try unit()
            guard unit.active == "active", let inventory = renderedInventory,
                let me = inventory.hosts.first(where: { $0.name == host.name })
            else { return nil }
            let own = try perform { try pki.certificates("\(paths.tls)/\((role == .peer ? CertificateKind.peer : .server).rawValue).crt") }
            guard own[0].notAfter > now else { return nil }
            probe = .of(role, paths.tls, from: me)
            address = inventory.localAddress(me, role)
            port = me.port(role)
            name = me.address(role)
        }
        do throws(HandshakeProbe.Failure) {
            let peer = try environment.network.handshake(probe.patient, address, port, name: name)
            return Set(peer.acceptedCAs.map(DistinguishedName.common))
        } catch { throw AgentError(.refused, "\(host.name) port \(port): \(error)") }
    }

    /// As with new certificates, everything else is copied unchanged into a new directory.
    fileprivate func switchBundle(_ role: CARole, _ pem: [UInt8]) throws(AgentError) {
        let (current, next) = (paths.tls, paths.configuration + "/tls-trust")
        // For a side without TLS there is nothing.
        let bundles = CARole.allCases.filter { disk.mayExist("\(current)/\($0.bundle)") }
        let leaves = CertificateKind.allCases.filter { disk.mayExist("\(current)/\($0.rawValue).crt") }
        let generations = CertificateGenerations(self)
        try generations.remove(next)
        let serial = try perform { () throws(PKIError) in
            try pki.makeDirectories(next, mode: 0o750)
            for other in bundles {
                let bytes = other == role ? pem : try pki.read("\(current)/\(other.bundle)")
                try pki.write(bytes, to: "\(next)/\(other.bundle)", mode: 0o644)
            }
            for kind in leaves {
                for (ending, mode) in [("crt", 0o644), ("key", 0o600)] as [(String, UInt32)] {
                    let name = "\(kind.rawValue).\(ending)"
                    try pki.write(try pki.read("\(current)/\(name)"), to: "\(next)/\(name)", mode: mode)
                }
            }
            return Hexadecimal.encode(try pki.certificates("\(next)/\(leaves.first?.rawValue ?? "").crt")[0].serial)
        }
        try generations.shareWithServer(next)
        try generations.activate(generations.newGenerationName(serial), from: next)
    }

    /// What this host trusts and accepts, and who issued its certificates, for the rotation of a CA.
    func trust(_ role: CAKind) throws(AgentError) -> AgentPB.TrustedCAs {
        // The old CA is retired once no host names it, so a file that cannot be read must not pass for a missing one.
        func certificates(_ path: String?) throws(AgentError) -> [Certificate]? {
            guard let path, let pem = try perform({ try disk.readIfExists(path) }) else { return nil }
            return try perform { try Certificate.chain(pem: pem, source: path) }
        }
        var files = ["\(paths.intermediatesDirectory)/\(role.rawValue).crt"]
        if let role = CARole(rawValue: role.rawValue) {
            files += CertificateKind.allCases.filter { $0.ca == role }.map { "\(paths.tls)/\($0.rawValue).crt" }
        } else {
            files.append(paths.certificate)
        }
        var issuers: Set<String> = []
        for file in files {
            if let leaf = try certificates(file)?.first { issuers.insert(DistinguishedName.common(leaf.issuer)) }
        }
        let trusted = try certificates(trustFile(role))
        return AgentPB.TrustedCAs(
            trusts: trusted.map { .init(names: $0.map(\.name)) }, accepts: try acceptedCAs(role).map { .init(names: $0.sorted()) },
            issuers: issuers.sorted(), trustedFingerprints: (trusted ?? []).map { Hexadecimal.encode($0.fingerprint) })
    }
}
