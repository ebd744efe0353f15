// `covey ca distribute`: gives holders the issuing authorities that the inventory names, and tells every host what was revoked.

import Linux

package struct CADistribution: Procedure {
    package static let kind = "ca"
    package let arguments = ["distribute"]

    /// The hosts that lack an authority they should have, with the reason.
    private let missing = MissingHosts()

    package init() {}
    package init(recorded arguments: [String]) {}

    package var isComplete: Bool { missing.hosts.withLock { $0.isEmpty } }

    package func steps(_ fleet: Fleet, _ lock: Fleet.LockToken, isResuming: Bool) async -> [ProcedureStep] {
        [
            .selfReporting { [missing] fleet, lock in
                let found = await fleet.intermediateCAs.distribute(lock)
                missing.hosts.withLock { $0 = found }
            }
        ]
    }

    private final class MissingHosts: Sendable { let hosts = Mutex<[String: String]>([:]) }
}
