// Installs the certificate of an intermediate CA whose key was generated on this host, or deletes the CA.

import AgentProtocol
import Crypto
import Glibc
import Host
import Linux
import Primitives
import Protobuf
import Rules

extension AgentPB.InstallCARequest: StepRequest {
    package var validationError: String? { CARole(rawValue: role) == nil ? "unknown CA role \"\(role)\"" : nil }
}

struct InstallIntermediateCAStep: SynchronousStep {
    static let method = RPC.Agent.installCA
    static func name(_ request: AgentPB.InstallCARequest) -> String { "install-ca" }

    private let request: AuthorizedRequest<AgentPB.InstallCARequest>
    let host: ManagedHost
    private var path: String { "\(machine.paths.intermediatesDirectory)/\(request.role)" }

    init(_ request: AuthorizedRequest<AgentPB.InstallCARequest>, _ host: ManagedHost) { (self.request, self.host) = (request, host) }

    func alreadyDone() throws(AgentError) -> String? {
        let isHeld = machine.disk.mayExist(path + ".key") || machine.disk.mayExist(path + ".crt")
        if request.pem.isEmpty { return isHeld ? nil : "no intermediate CA to remove" }
        // The request may be repeated after the pending key has been renamed.
        let isInstalled = try machine.perform {
            try machine.disk.readIfExists(path + ".crt") == request.pem && !machine.disk.exists(path + ".key.pending")
        }
        return isInstalled ? "already installed" : nil
    }

    func act() throws(AgentError) -> String {
        let path = path
        if request.pem.isEmpty {
            for end in [".key", ".crt", ".key.pending", ".bundle"] { try machine.perform { try machine.disk.remove(path + end) } }
            return "removed the intermediate \(request.role) CA"
        }
        let serial = try machine.perform { () throws(PKIError) in
            let certificate = try Certificate.chain(pem: request.pem, source: request.role)[0]
            guard certificate.isCA, certificate.belongs(to: try machine.pki.key(path + ".key.pending")) else {
                throw PKIError.mismatch(certificate: certificate.subject, key: "the key generated on \(machine.name)")
            }
            try machine.pki.write(request.pem, to: path + ".crt", mode: 0o600)
            if !request.bundle.isEmpty { try machine.pki.write(request.bundle, to: path + ".bundle", mode: 0o644) }
            return Hexadecimal.encode(certificate.serial)
        }
        try machine.perform { try machine.disk.rename(path + ".key.pending", to: path + ".key") }
        return "installed the intermediate \(request.role) CA, serial \(serial)"
    }
}
