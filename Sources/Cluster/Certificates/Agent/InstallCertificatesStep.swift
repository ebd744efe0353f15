// Installs certificates that the operator has issued for keys of this host's member or agent. Renaming one link puts them into use.

import AgentProtocol
import Crypto
import Host
import IO
import Primitives
import Protobuf
import Rules

extension AgentPB.InstallCertificatesRequest: StepRequest {
    fileprivate var ofAgent: AgentPB.CertificateFile? { certificates.first?.name == AgentIdentity.name ? certificates.first : nil }
}

struct InstallCertificatesStep: SynchronousStep {
    static let method = RPC.Agent.installCertificates
    static func name(_ request: AgentPB.InstallCertificatesRequest) -> String { request.ofAgent == nil ? "certificates" : "identity" }

    private let request: AuthorizedRequest<AgentPB.InstallCertificatesRequest>
    let host: ManagedHost

    init(_ request: AuthorizedRequest<AgentPB.InstallCertificatesRequest>, _ host: ManagedHost) {
        (self.request, self.host) = (request, host)
    }

    func act() throws(AgentError) -> String {
        if let own = request.request.ofAgent { return "now serving serial \(try host.identity.install(own.pem))" }
        let next = machine.paths.nextTLS
        let given = CertificateKind.external(request.inventory)
        let first = request.certificates.first?.name ?? given.first?.rawValue
        guard try machine.exists(next), let first else {
            throw AgentError(.refused, "no keys were generated for these certificates")
        }
        try machine.perform { () throws(PKIError) in try write(to: next, without: given) }

        let leaf = try machine.perform { () throws(PKIError) in try machine.pki.certificates("\(next)/\(first).crt")[0] }
        let serial = Hexadecimal.encode(leaf.serial)
        try host.certificates.activate(next, serial: serial)
        return "serial \(serial)"
    }

    private func write(to next: String, without given: [CertificateKind]) throws(PKIError) {
        let issued = CARole.allCases.filter { role in !given.contains { $0.ca == role } }.map { "\($0.rawValue)-ca" }
        for file in request.caBundles where issued.contains(file.name) {
            _ = try Certificate.chain(pem: file.pem, source: file.name)
            try machine.pki.write(file.pem, to: "\(next)/\(file.name).crt", mode: 0o644)
        }
        for file in request.certificates where CertificateKind(rawValue: file.name).map({ !given.contains($0) }) == true {
            let chain = try Certificate.chain(pem: file.pem, source: file.name)
            let key = try machine.pki.key("\(next)/\(file.name).key")
            guard chain[0].belongs(to: key) else {
                throw PKIError.mismatch(certificate: file.name, key: "the key generated on \(machine.name)")
            }
            guard chain[0].notBefore <= machine.now else {
                throw PKIError.library(what: file.name, reason: "is not valid yet; check for clock skew")
            }
            try machine.pki.write(file.pem, to: "\(next)/\(file.name).crt", mode: 0o644)
        }
    }
}
