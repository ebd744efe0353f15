// Renews the agent's own certificate without an operator, from the same holders as LeafRenewal does for the member.

import GRPC
import Host

struct IdentityRenewal: RegularWork {
    let leaves: LeafRenewal

    func due(_ keeper: HostKeeper) -> [(key: String, order: IdentityOrder)] {
        keeper.identity.order().map { [("", $0)] } ?? []
    }

    func carryOut(_ order: IdentityOrder) async {
        do throws(HolderCalls.Failure) {
            let request = try await leaves.onHost { keeper throws(GRPCStatus) in
                try keeper.identity.note(order.cluster, .intent, "")
                return try keeper.identity.begin()
            }
            let answer = try await leaves.holders.ask(order.holders, order.cluster, [request])
            try await leaves.onHost { keeper throws(GRPCStatus) in
                let serial = try keeper.identity.take(answer.certificates.first?.pem ?? [])
                try keeper.identity.note(order.cluster, .done, "now serving serial \(serial)")
            }
        } catch {
            let failure = error
            await leaves.service.host { keeper in
                switch failure {
                case .waiting(let text): keeper.identity.failed(order.cluster, text, retrySeconds: 20, isWaiting: true)
                case .failed(let text):
                    keeper.identity.failed(order.cluster, text, retrySeconds: order.retrySeconds, isWaiting: false)
                }
            }
        }
    }
}
