// The error of an operation, with the exit code that it leads to.

package struct OperationError: Error, Equatable, CustomStringConvertible {
    /// The exit code of the process: 1 failed, 3 refused and nothing changed, 4 stopped midway, 5 held by another operation.
    package var code: Int32 = 1
    package var text: String
    /// A learner took too long or will never catch up, so it may be removed again.
    package var isCatchUpFailure = false
    /// A server keeps crashing after its start, or stays down.
    package var isCrashLooping = false
    /// Everything that the operation had begun was undone, so there is nothing to continue.
    package var wasRolledBack = false
    /// There was no answer in time, but no other sign of a problem.
    package var isTimeout = false
    /// The host refused the step and explained why. It is in the same state as before.
    package var isRefusal = false

    package init(
        code: Int32 = 1, text: String, isCatchUpFailure: Bool = false, wasRolledBack: Bool = false, isTimeout: Bool = false,
        isCrashLooping: Bool = false, isRefusal: Bool = false
    ) {
        self.isRefusal = isRefusal
        self.code = code
        self.text = text
        self.isCatchUpFailure = isCatchUpFailure
        self.wasRolledBack = wasRolledBack
        self.isTimeout = isTimeout
        self.isCrashLooping = isCrashLooping
    }
    package var description: String { text }
}
