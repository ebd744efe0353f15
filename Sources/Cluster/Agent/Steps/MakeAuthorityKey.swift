// Makes the key of an issuing authority on the host that will hold it. The operator issues its certificate.

import Crypto
import GRPC
import Host
import Planner
import Protobuf

extension AgentPB.AuthorityRequest: StepRequest {
    var complaint: String? { HeldAuthority(rawValue: role) == nil ? HeldAuthority.unknown(role) : nil }
}

extension HeldAuthority {
    static func unknown(_ name: String) -> String { "unknown CA role \"\(name)\"" }
}

struct MakeAuthorityKey: HostStep {
    static let method = RPC.Agent.requestAuthority
    static func name(_ request: AgentPB.AuthorityRequest) -> String { "authority-key" }

    private let order: Authorised<AgentPB.AuthorityRequest>
    private let host: HostKeeper
    private var request = AgentPB.SigningRequestFile()

    init(_ order: Authorised<AgentPB.AuthorityRequest>, _ host: HostKeeper) { (self.order, self.host) = (order, host) }

    mutating func act() throws(GRPCStatus) -> String {
        let folder = host.folders.authorities(order.cluster)
        request = try host.perform { () throws(PKIError) in
            try PKIFile.makeDirectories(folder)
            let key = try PrivateKey.generate()
            try PKIFile.write(key.pem, to: "\(folder)/\(order.role).key.pending", mode: 0o600)
            return AgentPB.SigningRequestFile(name: order.role, pem: try SigningRequest.create(key: key, commonName: host.host.name).pem)
        }
        return "generated a key for the intermediate \(order.role) CA"
    }

    func answer(isChanged: Bool, evidence: String) -> AgentPB.SigningRequestFile { request }
}
