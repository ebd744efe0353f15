// Revokes certificates before they expire: those of removed hosts, and of people who are no longer operators.

import Certificates
import Crypto
import GRPC
import Host
import Operations
import Protobuf

extension AgentPB.RevokeRequest: StepRequest {}

struct RevokeCertificatesStep: SynchronousStep {
    static let method = RPC.Agent.revoke
    static func name(_ request: AgentPB.RevokeRequest) -> String { "revoke" }

    private let request: AuthorizedRequest<AgentPB.RevokeRequest>
    private let host: HostState

    init(_ request: AuthorizedRequest<AgentPB.RevokeRequest>, _ host: HostState) { (self.request, self.host) = (request, host) }

    /// The revocations that this host does not know yet.
    private func newRevocations() throws(GRPCStatus) -> [AgentPB.IssuedCertificate] {
        let known = Set(try host.perform { try host.cluster(request.cluster).revocations.all() }.map(\.serial))
        return request.certificates.filter { !known.contains($0.serial) && $0.notAfter > host.now }
    }

    func alreadyDone() throws(GRPCStatus) -> String? {
        guard request.certificates.allSatisfy(\.isSound) else {
            throw GRPCStatus(
                .invalidArgument, "\(host.host.name): each certificate to revoke needs a CA, a serial number and an owner")
        }
        guard try newRevocations().isEmpty else { return nil }
        // The files may be missing, whatever the book contains.
        try host.cluster(request.cluster).revocations.write()
        return "already revoked"
    }

    func act() throws(GRPCStatus) -> String {
        let new = try newRevocations().map { $0.revoked > 0 ? $0 : $0.revoked(at: host.now) }
        try host.perform { () throws(PKIError) in
            try IssuedCertificateIndex(host.directories.revoked(request.cluster)).add(new, now: host.now)
        }
        host.crashPoint("revoke/noted")
        try host.cluster(request.cluster).revocations.write()
        return "\(new.count) revoked, issued to \(Set(new.map(\.owner)).sorted().joined(separator: ", "))"
    }
}
