// Renews the agent's own certificate without an operator, from the same holders as MemberCertificateRenewal does for the member.

import GRPC
import Host

struct AgentCertificateRenewal: PeriodicTask {
    let memberRenewal: MemberCertificateRenewal

    func due(_ keeper: HostState) -> [(key: String, order: AgentRenewalRequest)] {
        keeper.identity.dueRenewal().map { [("", $0)] } ?? []
    }

    func perform(_ order: AgentRenewalRequest) async {
        do throws(IssuerClient.Failure) {
            let request = try await memberRenewal.onHost { keeper throws(GRPCStatus) in
                try keeper.identity.recordStep(order.cluster, .intent, "")
                return try keeper.identity.createCSR()
            }
            let response = try await memberRenewal.issuers.requestCertificates(order.holders, order.cluster, [request])
            try await memberRenewal.onHost { keeper throws(GRPCStatus) in
                let serial = try keeper.identity.install(response.certificates.first?.pem ?? [])
                try keeper.identity.recordStep(order.cluster, .done, "now serving serial \(serial)")
            }
        } catch {
            let failure = error
            await memberRenewal.service.host { keeper in
                switch failure {
                case .waiting(let text): keeper.identity.recordFailure(order.cluster, text, retrySeconds: 20, isWaiting: true)
                case .failed(let text):
                    keeper.identity.recordFailure(order.cluster, text, retrySeconds: order.retrySeconds, isWaiting: false)
                }
            }
        }
    }
}
