// Turns an error into a message and an exit code (docs/how-to/troubleshooting.md#exit-codes). A command may install hosts and run several
// operations before it is refused, so only this type says that nothing was changed.

import Linux
import Operations
import Rules

package struct CommandFailure: Sendable, Equatable {
    /// What a command has changed before it failed.
    package enum Changes: Sendable, Comparable {
        case none
        /// Hosts were installed or enrolled, or the inventory file was edited.
        case preparations
        /// An operation has changed the cluster, and was completed.
        case cluster
    }

    private static let changesOfProcess = Mutex(Changes.none)

    package static var changes: Changes { changesOfProcess.withLock { $0 } }
    package static func note(_ changes: Changes) { changesOfProcess.withLock { $0 = max($0, changes) } }

    package let text: String
    package let exitCode: Int32

    package init(_ error: OperationError, after changes: Changes = Self.changes) {
        exitCode = Self.exitCode(error.kind, after: changes)
        guard error.kind == .refused || error.kind == .outdatedPlan else {
            text = error.text
            return
        }
        let summary =
            switch changes {
            case .none where error.cause != .rolledBack: "refused, nothing was changed."
            case .none, .preparations: "refused, the cluster is as it was."
            case .cluster: "stopped, but the steps above have taken effect."
            }
        text = summary + "\n" + error.text
    }

    package static func exitCode(_ kind: OperationError.Kind, after changes: Changes = Self.changes) -> Int32 {
        switch kind {
        case .failed: 1
        case .usage: 2
        case .refused: changes == .cluster ? 4 : 3
        case .stopped: 4
        case .locked: 5
        case .outdatedPlan: 6
        case .unobservable: ClusterReport.HealthLevel.unknown.exitCode
        }
    }

    /// Prints the error of a command that is meant to change something, and returns its exit code.
    package static func report(_ error: any Error, of command: String) -> Int32 {
        let failure = CommandFailure(OperationError(error))
        TerminalOutput.problem(failure.text, of: command)
        return failure.exitCode
    }

    /// The same for a command that only reads.
    package static func reportReading(_ error: any Error, of command: String) -> Int32 {
        let error = OperationError(error)
        TerminalOutput.problem(error.text, of: command)
        return exitCode(error.kind)
    }
}
