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

extension AgentPB.InstallAuthorityRequest: StepRequest {
    var complaint: String? { HeldAuthority(rawValue: role) == nil ? HeldAuthority.unknown(role) : nil }
}

struct TakeAuthority: HostStep {
    static let method = RPC.Agent.installAuthority
    static func name(_ request: AgentPB.InstallAuthorityRequest) -> String { "authority" }

    private let order: Authorised<AgentPB.InstallAuthorityRequest>
    private let host: HostKeeper
    private var path: String { "\(host.folders.authorities(order.cluster))/\(order.role)" }

    init(_ order: Authorised<AgentPB.InstallAuthorityRequest>, _ host: HostKeeper) { (self.order, self.host) = (order, host) }

    func look() -> String? {
        let isHeld = FileSystem.exists(path + ".key") || FileSystem.exists(path + ".crt")
        return order.pem.isEmpty && !isHeld ? "no intermediate CA to remove" : nil
    }

    func act() throws(GRPCStatus) -> String {
        let path = path
        if order.pem.isEmpty {
            for end in [".key", ".crt", ".key.pending", ".bundle"] { unsafe unlink(path + end) }
            return "removed the intermediate \(order.role) CA"
        }
        let serial = try host.perform { () throws(PKIError) in
            let certificate = try Certificate.chain(pem: order.pem, source: order.role)[0]
            guard certificate.isAuthority, certificate.belongs(to: try PrivateKey.load(path + ".key.pending")) else {
                throw PKIError.mismatch(certificate: certificate.subject, key: "the key generated on \(host.host.name)")
            }
            try PKIFile.write(order.pem, to: path + ".crt", mode: 0o600)
            if !order.bundle.isEmpty { try PKIFile.write(order.bundle, to: path + ".bundle", mode: 0o644) }
            return Hexadecimal.encode(certificate.serial)
        }
        try host.check(unsafe rename(path + ".key.pending", path + ".key"), "rename", path + ".key.pending")
        try host.perform { () throws(SystemError) in try FileSystem.syncParent(of: path) }
        return "installed the intermediate \(order.role) CA, serial \(serial)"
    }
}
