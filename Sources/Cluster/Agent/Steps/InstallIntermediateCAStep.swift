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

struct InstallIntermediateCAStep: HostStep {
    static let method = RPC.Agent.installCA
    static func name(_ request: AgentPB.InstallCARequest) -> String { "install-ca" }

    private let order: AuthorizedRequest<AgentPB.InstallCARequest>
    private let host: HostState
    private var path: String { "\(host.directories.caSet(order.cluster))/\(order.role)" }

    init(_ order: AuthorizedRequest<AgentPB.InstallCARequest>, _ host: HostState) { (self.order, self.host) = (order, host) }

    func alreadyDone() -> String? {
        let isHeld = FileSystem.mayExist(path + ".key") || FileSystem.mayExist(path + ".crt")
        return order.pem.isEmpty && !isHeld ? "no intermediate CA to remove" : nil
    }

    func act() throws(GRPCStatus) -> String {
        let path = path
        if order.pem.isEmpty {
            for end in [".key", ".crt", ".key.pending", ".bundle"] { try host.perform { try FileSystem.remove(path + end) } }
            return "removed the intermediate \(order.role) CA"
        }
        let serial = try host.perform { () throws(PKIError) in
            let certificate = try Certificate.chain(pem: order.pem, source: order.role)[0]
            guard certificate.isCA, certificate.belongs(to: try PrivateKey.load(path + ".key.pending")) else {
                throw PKIError.mismatch(certificate: certificate.subject, key: "the key generated on \(host.host.name)")
            }
            try PKIFile.write(order.pem, to: path + ".crt", mode: 0o600)
            if !order.bundle.isEmpty { try PKIFile.write(order.bundle, to: path + ".bundle", mode: 0o644) }
            return Hexadecimal.encode(certificate.serial)
        }
        try host.perform { try FileSystem.rename(path + ".key.pending", to: path + ".key") }
        try host.perform { () throws(SystemError) in try FileSystem.syncParent(of: path) }
        return "installed the intermediate \(order.role) CA, serial \(serial)"
    }
}
