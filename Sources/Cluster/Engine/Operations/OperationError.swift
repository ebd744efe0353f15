// The error of an operation or a command. Logic looks at `kind` and `cause`, never at `text`. `CommandFailure` derives the exit code, and
// says whether anything was changed, which the code that throws cannot know.

import Advice
import Rules

package struct OperationError: Error, Equatable, CustomStringConvertible {
    /// What the failure means for the user. Of several failures, the smallest kind describes them all.
    package enum Kind: Sendable, Comparable {
        case failed
        /// The arguments or the inventory are invalid.
        case usage
        /// A precondition does not hold.
        case refused
        /// The work was begun, and is not complete.
        case stopped
        /// Another operation, or a pause, holds the cluster.
        case locked
        /// A recovery plan no longer fits the cluster.
        case outdatedPlan
        /// The cluster cannot be observed from this machine.
        case unobservable
    }

    package enum Cause: Sendable, Equatable {
        /// An agent did not respond. It may have executed the request.
        case unreachable
        /// An agent refused the step, and its host is unchanged.
        case stepRefused
        /// An agent has tried the step, and reported an error.
        case stepFailed
        /// Another coordinator has taken the lock over.
        case fenced
        /// A learner took too long, or will never catch up.
        case catchUpFailed
        /// A server keeps crashing after its start, or stays down.
        case crashLoop
        /// A member's data differs from the others'. Its server may be refusing to start for that reason.
        case dataDiffers
        /// This machine cannot read the backup that is being restored.
        case backupUnreadable
        /// Everything that the operation had begun was undone.
        case rolledBack
        /// SSH does not know the key of the host, or of the jump host.
        case unknownHostKey
    }

    package var kind: Kind
    /// What happened, and the `Remedy` to run next. Of several, the preferred one comes first.
    package var text: String
    package var cause: Cause?

    package init(_ kind: Kind = .failed, text: String, cause: Cause? = nil) {
        self.kind = kind
        self.text = text
        self.cause = cause
    }

    package init(_ refusal: Refusal, file: String) { self.init(.refused, text: refusal.text(file: file)) }

    /// Wraps an error of another type.
    package init(_ error: any Error) { self = error as? OperationError ?? OperationError(text: "\(error)") }

    package var description: String { text }

    /// Whether a member cannot serve with the release or the engine that it was given.
    var isMemberBroken: Bool { cause == .crashLoop || cause == .dataDiffers }
}
