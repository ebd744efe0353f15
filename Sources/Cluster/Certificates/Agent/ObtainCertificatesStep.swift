// Gives the member new certificates, from this host's intermediate CAs, from its issuers, or from the files of an external CA.

import AgentProtocol
import Host
import IO
import Protobuf
import Rules

extension AgentPB.ObtainCertificatesRequest: StepRequest {}

struct ObtainCertificatesStep: LongRunningStep {
    static let method = RPC.Agent.obtainCertificates
    static let allowsAgents = true
    static func name(_ request: AgentPB.ObtainCertificatesRequest) -> String { "certificates" }

    private let request: AuthorizedRequest<AgentPB.ObtainCertificatesRequest>
    let host: ManagedHost

    init(_ request: AuthorizedRequest<AgentPB.ObtainCertificatesRequest>, _ host: ManagedHost) {
        (self.request, self.host) = (request, host)
    }

    func alreadyDone() throws(AgentError) -> String? {
        _ = try machine.entry(in: request.inventory)
        guard !request.isForced, host.certificates.areCurrent(request.inventory) else { return nil }
        // A crash may have come between the switch and the links.
        try host.generations.linkClientFiles()
        return "already present"
    }

    func begin() throws(AgentError) -> CertificateOrder { try CertificateOrder(CertificateKind.allCases, request.inventory, host) }

    static func work(_ order: CertificateOrder, _ runtime: any HostRuntime) async throws(AgentError) -> [CertificateKind:
        ExternalCertificate]
    {
        try await order.obtain()
    }

    func finish(_ obtained: [CertificateKind: ExternalCertificate]) throws(AgentError) -> String {
        "serial \(try host.certificates.replaceAll(request.inventory, obtained: obtained))"
    }
}
