// Makes the key of an issuing authority on the host that will hold it. The operator issues its certificate.

import Crypto
import GRPC
import Host
import Planner
import Protobuf

extension AgentPB.GenerateCAKeyRequest: StepRequest {
    var validationError: String? { IntermediateCAKind(rawValue: role) == nil ? IntermediateCAKind.unknown(role) : nil }
}

extension IntermediateCAKind {
    static func unknown(_ name: String) -> String { "unknown CA role \"\(name)\"" }
}

struct GenerateCAKeyStep: SynchronousStep {
    static let method = RPC.Agent.generateCAKey
    static func name(_ request: AgentPB.GenerateCAKeyRequest) -> String { "ca-key" }

    private let request: AuthorizedRequest<AgentPB.GenerateCAKeyRequest>
    private let host: HostState
    private var signingRequest = AgentPB.SigningRequestFile()

    init(_ request: AuthorizedRequest<AgentPB.GenerateCAKeyRequest>, _ host: HostState) { (self.request, self.host) = (request, host) }

    mutating func act() throws(GRPCStatus) -> String {
        let directory = host.directories.intermediatesDirectory(request.cluster)
        signingRequest = try host.perform { () throws(PKIError) in
            try PKIFileSystem.makeDirectories(directory)
            let key = try PrivateKey.generate()
            try PKIFileSystem.write(key.pem, to: "\(directory)/\(request.role).key.pending", mode: 0o600)
            return AgentPB.SigningRequestFile(
                name: request.role, pem: try CertificateSigningRequest.create(key: key, commonName: host.host.name).pem)
        }
        return "generated a key for the intermediate \(request.role) CA"
    }

    func makeResponse(isChanged: Bool, evidence: String) -> AgentPB.SigningRequestFile { signingRequest }
}
