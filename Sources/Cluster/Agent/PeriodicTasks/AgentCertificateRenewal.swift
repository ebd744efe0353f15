// Renews the agent's own certificate without an operator, from the same holders as MemberCertificateRenewal does for the member.

import GRPC
import Host

struct AgentCertificateRenewal: PeriodicTask {
    let memberRenewal: MemberCertificateRenewal

    func due(_ keeper: HostState) -> [(key: String, job: AgentRenewalRequest)] {
        keeper.identity.dueRenewal().map { [("", $0)] } ?? []
    }

    func perform(_ renewal: AgentRenewalRequest) async {
        do throws(IssuerClient.Failure) {
            let request = try await memberRenewal.onHost { keeper throws(GRPCStatus) in
                try keeper.identity.recordStep(renewal.cluster, .intent, "")
                return try keeper.identity.createCSR()
            }
            let response = try await memberRenewal.issuers.requestCertificates(renewal.issuerHosts, renewal.cluster, [request])
            try await memberRenewal.onHost { keeper throws(GRPCStatus) in
                let serial = try keeper.identity.install(response.certificates.first?.pem ?? [])
                try keeper.identity.recordStep(renewal.cluster, .done, "now serving serial \(serial)")
            }
        } catch {
            let failure = error
            await memberRenewal.service.host { keeper in
                switch failure {
                case .waiting(let text): keeper.identity.recordFailure(renewal.cluster, text, retrySeconds: 20, isWaiting: true)
                case .failed(let text):
                    keeper.identity.recordFailure(renewal.cluster, text, retrySeconds: renewal.retrySeconds, isWaiting: false)
                }
            }
        }
    }
}
