// Renews the agent's own certificate without an operator, from the same holders as MemberCertificateRenewal does for the member.

import GRPC
import Host

struct AgentCertificateRenewal: PeriodicTask {
    let memberRenewal: MemberCertificateRenewal

    func due(_ hostState: HostState) -> [(key: String, job: AgentRenewalRequest)] {
        hostState.identity.dueRenewal().map { [("", $0)] } ?? []
    }

    func perform(_ renewal: AgentRenewalRequest) async {
        do throws(CertificateIssuerClient.Failure) {
            let request = try await memberRenewal.onHost { hostState throws(GRPCStatus) in
                try hostState.identity.recordStep(renewal.cluster, .intent, "")
                return try hostState.identity.createCSR()
            }
            let response = try await memberRenewal.issuers.requestCertificates(renewal.issuerHosts, renewal.cluster, [request])
            try await memberRenewal.onHost { hostState throws(GRPCStatus) in
                let serial = try hostState.identity.install(response.certificates.first?.pem ?? [])
                try hostState.identity.recordStep(renewal.cluster, .done, "now serving serial \(serial)")
            }
        } catch {
            let failure = error
            await memberRenewal.service.host { hostState in
                switch failure {
                case .waiting(let text): hostState.identity.recordFailure(renewal.cluster, text, retrySeconds: 20, isWaiting: true)
                case .failed(let text):
                    hostState.identity.recordFailure(renewal.cluster, text, retrySeconds: renewal.retrySeconds, isWaiting: false)
                }
            }
        }
    }
}
