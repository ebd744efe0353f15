// A spare renews nothing, so it would notice broken credentials only when it is needed. It therefore obtains certificates once a day, and
// discards them with their keys.

import Host
import IO
import Inventory
import Rules

struct SpareIssuerCheck: Controller {
    let agent: HostActor

    func runRound() async -> Duration {
        var failure: String?
        do throws(AgentError) {
            let order = try await agent.run { host throws(AgentError) -> CertificateOrder? in
                guard let inventory = host.certificates.inventoryOfSpareWithIssuer() else { return nil }
                return try CertificateOrder(CertificateKind.allCases, inventory, host)
            }
            guard let order else { return .seconds(5) }
            _ = try await order.obtain()
        } catch { failure = error.message }
        await agent.run { [failure] in $0.certificates.spareIssuerFailure = failure }
        return .seconds(failure == nil ? 86_400 : 300)
    }
}
