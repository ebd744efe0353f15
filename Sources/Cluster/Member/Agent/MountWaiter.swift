// Starts a member whose disk has been mounted late. systemd tries only once.

import Host
import Rules

struct MountWaiter: Controller {
    private let agent: HostActor
    /// Nil before the first round. A member that was stopped by hand is not waiting, and stays down.
    private var isWaiting: Bool?

    init(_ agent: HostActor) { self.agent = agent }

    mutating func runRound() async -> Duration {
        isWaiting = await agent.run { [isWaiting] host in
            let machine = host.machine
            return machine.fileErrors.reporting(else: isWaiting) {
                guard try DataMounts(machine).problem(machine.inventory) == nil else { return true }
                try DataMounts(machine).remember()
                // The mount may have arrived before the agent has started.
                if try isWaiting ?? !machine.backend.hasBeenStarted(machine.cluster) { host.startWaitingServer() }
                return false
            }
        }
        return .seconds(isWaiting == true ? 1 : 3)
    }
}
