// Generates keys for the member or the agent, and returns signing requests for the operator. The keys never leave the host.

import AgentProtocol
import Crypto
import Host
import IO
import Linux
import Protobuf
import Rules

extension AgentPB.RequestCertificatesRequest: StepRequest {
    var isOfAgent: Bool { names == [AgentIdentity.name] }

    package var validationError: String? {
        if isOfAgent { return nil }
        return names.first { CertificateKind(rawValue: $0) == nil }.map { "unknown certificate kind \"\($0)\"" }
    }
}

struct GenerateKeysStep: SynchronousStep {
    static let method = RPC.Agent.requestCertificates
    static func name(_ request: AgentPB.RequestCertificatesRequest) -> String { request.isOfAgent ? "identity-key" : "keys" }

    private let request: AuthorizedRequest<AgentPB.RequestCertificatesRequest>
    let host: ManagedHost
    private var requests: [AgentPB.SigningRequestFile] = []

    init(_ request: AuthorizedRequest<AgentPB.RequestCertificatesRequest>, _ host: ManagedHost) {
        (self.request, self.host) = (request, host)
    }

    mutating func act() throws(AgentError) -> String {
        if request.request.isOfAgent {
            requests.append(try host.identity.createCSR())
            return "generated a key for the agent certificate"
        }
        let directory = machine.paths.nextTLS
        let given = CertificateKind.external(request.inventory)
        try machine.makeConfigurationDirectory()
        try host.generations.remove(directory)
        try machine.perform { try machine.disk.makeDirectories(directory, mode: 0o750) }
        if !given.isEmpty {
            try host.certificates.importExternal(given, request.inventory, into: directory)
        }
        for name in request.names where !given.contains(where: { $0.rawValue == name }) {
            requests.append(
                try machine.perform { () throws(PKIError) in
                    let key = try PrivateKey.generate()
                    try machine.pki.write(key.pem, to: "\(directory)/\(name).key", mode: 0o600)
                    return AgentPB.SigningRequestFile(
                        name: name, pem: try CertificateSigningRequest.create(key: key, commonName: machine.name).pem)
                })
        }
        let made = requests.map(\.name).joined(separator: ", ")
        let taken = given.map(\.rawValue).joined(separator: ", ")
        return (made.isEmpty ? "" : "generated \(made)") + (taken.isEmpty ? "" : " imported externally issued \(taken)")
    }

    func makeResponse(isChanged: Bool, evidence: String) -> AgentPB.RequestCertificatesResponse { .init(requests: requests) }
}
