// `covey certs renew`: gives members and their agents new keys and certificates, host by host and without a restart, and checks
// that their ports show them. `covey certs repair` does the same for members whose certificates have expired or are wrong, and
// needs no quorum.

import AgentAPI

package struct CertificateRenewal: Procedure {
    package static let kind = "certs"

    package let arguments: [String]

    /// `arguments`: the names of hosts.
    package init(recorded arguments: [String]) { self.arguments = arguments }

    package func steps(_ fleet: Fleet, _ lock: Fleet.LockToken, isResuming: Bool) async -> [ProcedureStep] {
        let members = await fleet.observe().ledger?.members.map(\.name) ?? []
        let hosts = arguments.words
        return hosts.filter(members.contains).map { host in .renewal("renew \(host)", "the member presents the new certificate", of: host) }
            + [
                .selfReporting { fleet, lock throws(OperationError) in
                    let failed = await fleet.agentCertificates.renew(lock, hosts, onlyDue: false).sorted { $0.key < $1.key }
                    if let first = failed.first { throw OperationError(code: 4, text: "\(first.key): \(first.value)") }
                }
            ]
    }
}

package struct CertificateRepair: Procedure {
    package static let kind = "repair"

    package let arguments: [String]

    /// `arguments`: the names of members.
    package init(recorded arguments: [String]) { self.arguments = arguments }

    package func steps(_ fleet: Fleet, _ lock: Fleet.LockToken, isResuming: Bool) async -> [ProcedureStep] {
        arguments.words.map { .renewal("repair \($0)", "new keys and certificates", of: $0) }
    }
}

extension ProcedureStep {
    fileprivate static func renewal(_ name: String, _ outcome: String, of host: String) -> ProcedureStep {
        .step(name, outcome) { fleet, lock throws(OperationError) in
            try await fleet.issueCertificates(lock, [host], isForced: true)
            try await fleet.handshakes.verifyServedCertificates(host)
        }
    }
}
