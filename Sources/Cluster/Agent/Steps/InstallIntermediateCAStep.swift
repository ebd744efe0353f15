// Receives the certificate of an issuing authority whose key was made here, or the order to give the authority up.

import Crypto
import GRPC
import Glibc
import Host
import Linux
import Operations
import Planner
import Primitives
import Protobuf

extension AgentPB.InstallCARequest: StepRequest {
    var validationError: String? { IntermediateCAKind(rawValue: role) == nil ? IntermediateCAKind.unknown(role) : nil }
}

struct InstallIntermediateCAStep: SynchronousStep {
    static let method = RPC.Agent.installCA
    static func name(_ request: AgentPB.InstallCARequest) -> String { "install-ca" }

    private let request: AuthorizedRequest<AgentPB.InstallCARequest>
    private let host: HostState
    private var path: String { "\(host.directories.intermediatesDirectory(request.cluster))/\(request.role)" }

    init(_ request: AuthorizedRequest<AgentPB.InstallCARequest>, _ host: HostState) { (self.request, self.host) = (request, host) }

    func alreadyDone() -> String? {
        let isHeld = FileSystem.mayExist(path + ".key") || FileSystem.mayExist(path + ".crt")
        return request.pem.isEmpty && !isHeld ? "no intermediate CA to remove" : nil
    }

    func act() throws(GRPCStatus) -> String {
        let path = path
        if request.pem.isEmpty {
            for end in [".key", ".crt", ".key.pending", ".bundle"] { try host.perform { try FileSystem.remove(path + end) } }
            return "removed the intermediate \(request.role) CA"
        }
        let serial = try host.perform { () throws(PKIError) in
            let certificate = try Certificate.chain(pem: request.pem, source: request.role)[0]
            guard certificate.isCA, certificate.belongs(to: try PrivateKey.load(path + ".key.pending")) else {
                throw PKIError.mismatch(certificate: certificate.subject, key: "the key generated on \(host.host.name)")
            }
            try PKIFileSystem.write(request.pem, to: path + ".crt", mode: 0o600)
            if !request.bundle.isEmpty { try PKIFileSystem.write(request.bundle, to: path + ".bundle", mode: 0o644) }
            return Hexadecimal.encode(certificate.serial)
        }
        try host.perform { try FileSystem.rename(path + ".key.pending", to: path + ".key") }
        try host.perform { () throws(SystemError) in try FileSystem.syncParent(of: path) }
        return "installed the intermediate \(request.role) CA, serial \(serial)"
    }
}
