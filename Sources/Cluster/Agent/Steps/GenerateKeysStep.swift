// Makes keys on this host, which never leave it, and requests for certificates of the member or the agent. The operator issues the
// certificates.

import Certificates
import Crypto
import GRPC
import Host
import Inventory
import Linux
import Operations
import Planner
import Protobuf

extension AgentPB.RequestCertificatesRequest: StepRequest {
    var isOfAgent: Bool { names == [AgentIdentity.name] }

    var validationError: String? {
        if isOfAgent { return nil }
        return names.first { CertificateKind(rawValue: $0) == nil }.map { "unknown certificate kind \"\($0)\"" }
    }
}

struct GenerateKeysStep: SynchronousStep {
    static let method = RPC.Agent.requestCertificates
    static func name(_ request: AgentPB.RequestCertificatesRequest) -> String { request.isOfAgent ? "identity-key" : "keys" }

    private let request: AuthorizedRequest<AgentPB.RequestCertificatesRequest>
    private let host: HostState
    private var requests: [AgentPB.SigningRequestFile] = []

    init(_ request: AuthorizedRequest<AgentPB.RequestCertificatesRequest>, _ host: HostState) {
        (self.request, self.host) = (request, host)
    }

    mutating func act() throws(GRPCStatus) -> String {
        if request.request.isOfAgent {
            requests.append(try host.identity.createCSR())
            return "generated a key for the agent certificate"
        }
        let hosted = host.cluster(request.cluster)
        let directory = host.directories.nextTLS(request.cluster)
        let given = try hosted.operationLock.externalCertificateKinds(request.header)
        try hosted.files.makeDirectory()
        try host.perform { () throws(SystemError) in try FileSystem.makeDirectories(directory, mode: 0o750) }
        if !given.isEmpty {
            try hosted.certificates.importExternal(given, try hosted.operationLock.operationInventory(request.header), into: directory)
        }
        for name in request.names where !given.contains(where: { $0.rawValue == name }) {
            requests.append(
                try host.perform { () throws(PKIError) in
                    let key = try PrivateKey.generate()
                    try PKIFileSystem.write(key.pem, to: "\(directory)/\(name).key", mode: 0o600)
                    return AgentPB.SigningRequestFile(
                        name: name, pem: try CertificateSigningRequest.create(key: key, commonName: host.host.name).pem)
                })
        }
        let made = requests.map(\.name).joined(separator: ", ")
        let taken = given.map(\.rawValue).joined(separator: ", ")
        return (made.isEmpty ? "" : "generated \(made)") + (taken.isEmpty ? "" : " imported externally issued \(taken)")
    }

    func makeResponse(isChanged: Bool, evidence: String) -> AgentPB.RequestCertificatesResponse { .init(requests: requests) }
}

extension OperationLock {
    /// The certificates that are made elsewhere, according to the operation's inventory.
    func externalCertificateKinds(_ header: AgentPB.StepHeader) throws(GRPCStatus) -> [CertificateKind] {
        guard try hosted.records.lastOperation()?.inventory.isEmpty == false else { return [] }
        let inventory = try operationInventory(header)
        return CertificateKind.allCases.filter { ExternalCertificate.directory($0, inventory) != nil }
    }
}
