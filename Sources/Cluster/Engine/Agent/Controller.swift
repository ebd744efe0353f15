// All periodic work of an agent is done by controllers, which one scheduler runs.

import Host
import Operations

package protocol Controller: Sendable {
    var initialDelay: Duration { get }
    /// Observes, and acts on what it finds. Returns the pause before the next round.
    mutating func runRound() async -> Duration
}

extension Controller {
    package var initialDelay: Duration { .zero }
}

extension [any Controller] {
    /// Runs the controllers side by side, and the rounds of each one after the other, until the runtime is interrupted.
    package func run(on runtime: any Runtime) async {
        await withTaskGroup(of: Void.self) { group in
            for controller in self {
                group.addTask {
                    var controller = controller
                    await runtime.sleep(controller.initialDelay)
                    while !runtime.isInterrupted { await runtime.sleep(await controller.runRound()) }
                }
            }
        }
    }
}

/// A controller without state, whose whole round runs on the host's actor.
struct HostController: Controller {
    let agent: HostActor
    let interval: Duration
    let round: @Sendable (ManagedHost) -> Void

    func runRound() async -> Duration {
        await agent.run(round)
        return interval
    }
}
