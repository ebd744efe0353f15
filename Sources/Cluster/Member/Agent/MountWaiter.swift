// Starts a member whose disk has been mounted late. systemd tries only once.

import Host
import Rules

struct MountWaiter: Controller {
    private enum State: Equatable {
        case unknown, waiting
        /// With the number of successive rounds that have found a failed assertion. A member that was stopped by hand stays down.
        case mounted(failures: Int)
    }

    /// An assertion that keeps failing is not one of a mount.
    private static let failuresMax = 3

    private let agent: HostActor
    private var state = State.unknown

    init(_ agent: HostActor) { self.agent = agent }

    mutating func runRound() async -> Duration {
        state = await agent.run { [state] host in
            let machine = host.machine
            return machine.fileErrors.reporting(else: state) {
                guard try DataMounts(machine).problem(machine.inventory) == nil else { return .waiting }
                try DataMounts(machine).remember()
                let start = try machine.backend.lastStart(machine.cluster)
                guard case .mounted(let failures) = state else {
                    // The mount may have arrived before the agent has started.
                    if state == .waiting || start != .made { host.startWaitingServer() }
                    return .mounted(failures: 0)
                }
                // It may have been missing only between two rounds.
                guard start == .refused else { return .mounted(failures: 0) }
                if failures < Self.failuresMax { host.startWaitingServer() }
                return .mounted(failures: failures + 1)
            }
        }
        return .seconds(state == .waiting ? 1 : 3)
    }
}
