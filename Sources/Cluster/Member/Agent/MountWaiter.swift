// Starts a member whose disk has been mounted late. systemd tries only once.

import Host
import Rules

struct MountWaiter: Controller {
    private enum State {
        case unknown, waiting
        /// A member that was stopped by hand stays down.
        case mounted
        /// An assertion has failed, and the start was repeated. If it fails again, the cause is not a mount.
        case retried
    }

    private let agent: HostActor
    private var state = State.unknown

    init(_ agent: HostActor) { self.agent = agent }

    mutating func runRound() async -> Duration {
        state = await agent.run { [state] host in
            let machine = host.machine
            return machine.fileErrors.reporting(else: state) {
                guard try DataMounts(machine).problem(machine.inventory) == nil else { return .waiting }
                try DataMounts(machine).remember()
                // The mount may have arrived before the agent has started, or have been missing only between two rounds.
                let hasMissedBoot = try state == .unknown && !machine.backend.hasBeenStarted(machine.cluster)
                let hasFailed = try machine.backend.hasFailedAssertion(machine.cluster)
                if state == .waiting || hasMissedBoot || hasFailed && state != .retried { host.startWaitingServer() }
                return hasFailed ? .retried : .mounted
            }
        }
        return .seconds(state == .waiting ? 1 : 3)
    }
}
