// Tells the hosts how an operation is getting on. Nobody waits for their answers: news that is lost is followed by other news.

import Linux
import Planner
import Protobuf

package struct ProgressPublisher: FleetComponent {
    package let fleet: Fleet

    /// Gates are judged before there is an operation; they are told as soon as there is one.
    func publish(_ change: (inout OperationStatus) -> Void) {
        guard let (status, lock) = fleet.progressState.change(change) else { return }
        let (fleet, request) = (fleet, CommandRequest(status, header: lock.header(cluster, OperationStatus.name)))
        for host in lock.hosts {
            Task {
                let _: CommandResponse? = try? await fleet.agents.call(
                    host, CommandRequest<OperationStatus>.method, request, seconds: 2, isStep: false)
            }
        }
    }

    func begin(_ lock: LockToken) {
        fleet.progressState.attach(to: lock)
        publish { $0.operation = lock.operation.id }
    }

    func end() { fleet.progressState.attach(to: nil) }
}

/// What was told last, and of which operation.
final class ProgressState: Sendable {
    private struct State: Sendable {
        var status = OperationStatus()
        var lock: Fleet.LockToken?
    }

    private let state = Mutex(State())

    func attach(to lock: Fleet.LockToken?) {
        state.withLock { state in
            state.lock = lock
            if lock == nil { state.status = OperationStatus() }
        }
    }

    /// Nil when nobody is to be told.
    func change(_ body: (inout OperationStatus) -> Void) -> (status: OperationStatus, lock: Fleet.LockToken)? {
        state.withLock { state in
            let before = state.status
            body(&state.status)
            guard let lock = state.lock, state.status != before else { return nil }
            // Whoever resumes the operation on another machine goes on from here.
            state.status.number = max(state.status.number + 1, Int64(Clock.wall() / 1_000_000))
            return (state.status, lock)
        }
    }
}
