import Glibc
import Linux

/// `covey run-dependent PID COMMAND...` runs a command that is killed when its parent PID ends.
package enum DependentCommand {
    package static let name = "run-dependent"

    /// Its standard error is this process's, and its standard output is discarded.
    static func run(_ words: [String]) throws -> ChildProcess.Outcome {
        try PipedProcess.run([FileSystem.linkTarget("/proc/self/exe"), name, String(getpid())] + words, input: []).outcome
    }

    /// Called in the child. Returns the command's words, or nil if the parent has already ended.
    package static func attach(_ words: [String]) -> [String]? {
        guard let parent = words.first.flatMap({ pid_t($0) }), SupervisedProcess.endWithParent(parent, SIGKILL) else { return nil }
        return Array(words.dropFirst())
    }
}
