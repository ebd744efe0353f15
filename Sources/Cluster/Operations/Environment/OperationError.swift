// The error of an operation, with the exit code that it leads to.

import Planner

package struct OperationError: Error, Equatable, CustomStringConvertible {
    package enum Cause: Sendable {
        /// An agent did not respond. It may have executed the request.
        case unreachable
        /// An agent refused the step, and its host is unchanged.
        case refused
        /// Another coordinator has taken the lock over.
        case fenced
        /// A learner took too long, or will never catch up.
        case catchUpFailed
        /// A server keeps crashing after its start, or stays down.
        case crashLoop
        /// Everything that the operation had begun was undone.
        case rolledBack
    }

    /// The exit code: 1 failed, 2 wrong usage, 3 refused and nothing changed, 4 stopped midway, 5 locked by another operation.
    package var code: Int32
    package var text: String
    package var cause: Cause?
    /// The commands that `text` recommends, the preferred one first.
    package var remedies: [Remedy]

    package init(code: Int32 = 1, text: String, cause: Cause? = nil, remedies: [Remedy] = []) {
        (self.code, self.text, self.cause, self.remedies) = (code, text, cause, remedies)
    }

    package init(_ refusal: Refusal, file: String) {
        self.init(code: 3, text: "refused, nothing was changed.\n\(refusal.text(file: file))", remedies: refusal.remedies)
    }

    /// Wraps an error of another type.
    package init(_ error: any Error) { self = error as? OperationError ?? OperationError(text: "\(error)") }

    package var description: String { text }
}
