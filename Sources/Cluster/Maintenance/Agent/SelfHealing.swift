// Runs the `MaintenanceController`, publishes its findings, and delays the host's shutdown until the controller allows it.

import Advice
import AgentProtocol
import Host
import Inventory
import Linux
import Operations
import Rules

package protocol ShutdownInhibitor: Sendable {
    /// Tells the controller about a pending shutdown, and releases that when the controller allows it. Returns why it cannot do so.
    func update(isWanted: Bool) async -> String?
}

/// It is separate from `MaintenanceRunner`, so that the host keeps voting during its own operations.
struct MaintenanceObserver: Controller {
    let maintenance: MaintenanceController
    let runtime: any Runtime
    var nextObservation: UInt64 = 0

    mutating func runRound() async -> Duration {
        if runtime.monotonic >= nextObservation || maintenance.isShutdownPending {
            let began = runtime.monotonic
            nextObservation = began + (await maintenance.observe()).nanoseconds
        }
        return .seconds(1)
    }
}

struct MaintenanceRunner: Controller {
    let maintenance: MaintenanceController
    let agent: HostActor

    func runRound() async -> Duration {
        if let (text, isFailure) = await maintenance.act() { await agent.run { $0.machine.emit(.maintenance(text, isFailure: isFailure)) } }
        return .milliseconds(500)
    }
}

struct MaintenancePublisher: Controller {
    let maintenance: MaintenanceController
    let agent: HostActor
    let inhibitor: (any ShutdownInhibitor)?

    func runRound() async -> Duration {
        let isWanted = await agent.run { host in
            host.machine.knownRecord?.inventory.inventory.maintenance.coordinatesReboots != false && !host.isRebootApproved
        }
        let problem = await inhibitor?.update(isWanted: isWanted)
        let obstacles = [problem, await agent.run { Self.oversizedRecord($0) }].compactMap(\.self)
        let findings = (maintenance.findings + obstacles.map { (.healingBlocked, $0) }).map {
            AgentPB.Check(name: $0.problem.rawValue, verdict: $0.problem.verdict, evidence: $0.text)
        }
        await agent.run { host in
            for new in findings where new.verdict == .pass && !host.maintenanceFindings.contains(new) {
                host.machine.emit(.maintenance(new.evidence, isFailure: false))
            }
            host.maintenanceFindings = findings
        }
        return .seconds(1)
    }

    private static func oversizedRecord(_ host: ManagedHost) -> String? {
        // A record that cannot be read is reported by the host's observation.
        guard bestEffort({ try host.acceptor.record()?.isTooLargeForAgents == true }) == true else { return nil }
        return "the cluster record lists so many certificates that the agents may be unable to replace a member. Give the applications' "
            + "certificates a longer lifetime. The expired ones are forgotten by: \(Remedy.renewCertificates(host: nil))"
    }
}
