// This host's intermediate CAs. Their keys are generated here, and their name constraints allow only this host's own certificates.

import Advice
import AgentProtocol
import Crypto
import IO
import Inventory
import Linux
import Primitives
import Rules

package struct IntermediateCAs {
    private let machine: Machine

    package init(_ machine: Machine) { self.machine = machine }

    private func path(_ role: CARole) -> String { "\(machine.paths.intermediatesDirectory)/\(role.rawValue)" }

    private func load(_ role: CARole) throws(PKIError) -> CertificateAuthority {
        try CertificateAuthority(
            certificate: machine.parsedFiles.certificates(path(role) + ".crt")[0],
            key: machine.parsedFiles.key(path(role) + ".key", mustBePrivate: true))
    }

    private func problem(_ ca: CertificateAuthority, _ role: CARole, _ inventory: Inventory?) throws(PKIError) -> String? {
        let certificate = ca.certificate
        if certificate.notAfter <= machine.now { return "has expired" }
        if certificate.notBefore > machine.now { return "is not valid yet" }
        if machine.knownRecord?.revoked.contains(where: { $0.serial == Hexadecimal.encode(certificate.serial) }) == true {
            return "was revoked"
        }
        guard let inventory, let me = inventory.hosts.first(where: { $0.name == machine.name }) else { return nil }
        let names = CertificateKind.intermediateNames(role, me, inventory)
        return try machine.parsedFiles.problem(path(role), [certificate], ca.key, names: names, now: machine.now) { () throws(PKIError) in
            try CertificateKind.nameNotCovered(by: ca, role, me, inventory).map { "does not cover \($0)" }
        }
    }

    /// `inventory` has the names that the CAs must cover.
    func states(_ inventory: Inventory?) -> [AgentPB.CertificateState] {
        CARole.allCases.filter { machine.disk.mayExist(path($0) + ".crt") }.map { role in
            do throws(PKIError) {
                let ca = try load(role)
                var state = AgentPB.CertificateState(role.rawValue, ca.certificate, problem: try problem(ca, role, inventory))
                // Not a `problem`, because renewals must go on until an operator replaces it.
                state.hasOutdatedConstraints = role == .client && ca.certificate.constrainsAddresses
                if try machine.pki.exists(path(role) + ".bundle") {
                    let bundle = try machine.parsedFiles.certificates(path(role) + ".bundle")
                    state.trustDigests = bundle.map { Hexadecimal.encode($0.fingerprint) }
                }
                return state
            } catch { return AgentPB.CertificateState(role.rawValue, nil, problem: "cannot be read: \(error)") }
        }
    }

    func isInstalled(_ certificate: Certificate?, _ role: CARole) -> Bool {
        // An unreadable CA is reported when it has to issue.
        (try? load(role)).map { $0.certificate.fingerprint == certificate?.fingerprint } ?? false
    }

    /// Writes a new key and certificate into `directory`, and the CA bundle that came with the intermediate.
    func issue(_ kind: CertificateKind, _ inventory: Inventory, into directory: String) throws(AgentError) {
        let (role, me) = (kind.ca, try machine.entry(in: inventory))
        let name = "the intermediate \(role.rawValue) CA"
        guard try machine.exists(path(role) + ".crt") else {
            throw AgentError(.refused, "\(name) is missing on \(me.name); run: \(Remedy.distributeCAs)")
        }
        let ca = try machine.perform { try load(role) }
        if let problem = try machine.perform({ try problem(ca, role, inventory) }) {
            throw AgentError(.refused, "\(name) on \(me.name) \(problem); run: \(Remedy.distributeCAs)")
        }
        try machine.perform {
            // An inventory file from configuration management may lack the UID.
            var stamped = inventory
            stamped.uid = machine.host.uid
            var profile = kind.profile(me, stamped, now: machine.now)
            profile.notAfter = min(profile.notAfter, ca.certificate.notAfter)
            let key = try PrivateKey.generate()
            let chain = try ca.issue(profile, for: key).pem + machine.disk.read(path(role) + ".crt")
            try machine.disk.write(key.pem, to: "\(directory)/\(kind.rawValue).key", mode: 0o600)
            try machine.disk.write(chain, to: "\(directory)/\(kind.rawValue).crt", mode: 0o644)
            guard let bundle = try machine.disk.readIfExists(path(role) + ".bundle") else { return }
            try machine.disk.write(bundle, to: "\(directory)/\(role.bundle)", mode: 0o644)
        }
    }
}

extension AgentPB.CertificateState {
    init(_ name: String, _ certificate: Certificate?, problem: String?) {
        self.init(name: name, problem: problem ?? "")
        guard let certificate else { return }
        (serial, fingerprint) = (Hexadecimal.encode(certificate.serial), Hexadecimal.encode(certificate.fingerprint))
        (issuer, notBefore, notAfter) = (certificate.issuer, certificate.notBefore, certificate.notAfter)
    }
}
