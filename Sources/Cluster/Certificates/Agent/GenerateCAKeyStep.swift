// Generates the key of one of this host's intermediate CAs, and returns its signing request.

import AgentProtocol
import Crypto
import Host
import Protobuf
import Rules

extension AgentPB.GenerateCAKeyRequest: StepRequest {
    package var validationError: String? { CARole(rawValue: role) == nil ? "unknown CA role \"\(role)\"" : nil }
}

struct GenerateCAKeyStep: SynchronousStep {
    static let method = RPC.Agent.generateCAKey
    static func name(_ request: AgentPB.GenerateCAKeyRequest) -> String { "ca-key" }

    private let request: AuthorizedRequest<AgentPB.GenerateCAKeyRequest>
    let host: ManagedHost
    private var signingRequest = AgentPB.SigningRequestFile()

    init(_ request: AuthorizedRequest<AgentPB.GenerateCAKeyRequest>, _ host: ManagedHost) { (self.request, self.host) = (request, host) }

    mutating func act() throws(AgentError) -> String {
        let directory = machine.paths.intermediatesDirectory
        signingRequest = try machine.perform { () throws(PKIError) in
            try machine.pki.makeDirectories(directory)
            let key = try PrivateKey.generate()
            try machine.pki.write(key.pem, to: "\(directory)/\(request.role).key.pending", mode: 0o600)
            return AgentPB.SigningRequestFile(
                name: request.role, pem: try CertificateSigningRequest.create(key: key, commonName: machine.name).pem)
        }
        return "generated a key for the intermediate \(request.role) CA"
    }

    func makeResponse(isChanged: Bool, evidence: String) -> AgentPB.SigningRequestFile { signingRequest }
}
