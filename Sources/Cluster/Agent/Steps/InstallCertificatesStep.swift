// Installs certificates that the operator has issued for keys of this host's member or agent. Renaming one link puts them into use.

import Certificates
import Crypto
import GRPC
import Host
import Linux
import Operations
import Planner
import Primitives
import Protobuf

extension AgentPB.InstallCertificatesRequest: StepRequest {
    fileprivate var ofAgent: AgentPB.CertificateFile? { certificates.first?.name == AgentIdentity.name ? certificates.first : nil }
}

struct InstallCertificatesStep: SynchronousStep {
    static let method = RPC.Agent.installCertificates
    static func name(_ request: AgentPB.InstallCertificatesRequest) -> String { request.ofAgent == nil ? "certificates" : "identity" }

    private let request: AuthorizedRequest<AgentPB.InstallCertificatesRequest>
    private let host: HostState

    init(_ request: AuthorizedRequest<AgentPB.InstallCertificatesRequest>, _ host: HostState) {
        (self.request, self.host) = (request, host)
    }

    func act() throws(GRPCStatus) -> String {
        if let own = request.request.ofAgent { return "now serving serial \(try host.identity.install(own.pem))" }
        let hosted = host.cluster(request.cluster)
        let next = host.directories.nextTLS(request.cluster)
        let given = try hosted.operationLock.externalCertificateKinds(request.header)
        let first = request.certificates.first?.name ?? given.first?.rawValue
        guard try host.exists(next), let first else {
            throw GRPCStatus(.failedPrecondition, "no keys were generated for these certificates")
        }
        try host.perform { () throws(PKIError) in try write(to: next, without: given) }
        try hosted.generations.chownAllToServer(next)
        let leaf = try host.perform { () throws(PKIError) in try Certificate.load("\(next)/\(first).crt")[0] }
        let serial = Hexadecimal.encode(leaf.serial)
        try hosted.generations.activate(hosted.generations.newGenerationName(serial), from: next)
        try hosted.generations.linkClientFiles()
        hosted.renewal.failure = nil
        hosted.generations.removeOld()
        return "serial \(serial)"
    }

    private func write(to next: String, without given: [CertificateKind]) throws(PKIError) {
        let issued = CARole.allCases.filter { role in !given.contains { $0.ca == role } }.map { "\($0.rawValue)-ca" }
        for file in request.caBundles where issued.contains(file.name) {
            _ = try Certificate.chain(pem: file.pem, source: file.name)
            try PKIFileSystem.write(file.pem, to: "\(next)/\(file.name).crt", mode: 0o644)
        }
        for file in request.certificates where CertificateKind(rawValue: file.name).map({ !given.contains($0) }) == true {
            let chain = try Certificate.chain(pem: file.pem, source: file.name)
            let key = try PrivateKey.load("\(next)/\(file.name).key")
            guard chain[0].belongs(to: key) else {
                throw PKIError.mismatch(certificate: file.name, key: "the key generated on \(host.host.name)")
            }
            guard chain[0].notBefore <= host.now else {
                throw PKIError.library(what: file.name, reason: "is not valid yet; check for clock skew")
            }
            try PKIFileSystem.write(file.pem, to: "\(next)/\(file.name).crt", mode: 0o644)
        }
    }
}
