// Runs a child process to completion. It inherits stdout and stderr, and starts with an empty stdin and with all signals unblocked and at
// their defaults, whatever this process has set.

import CLinux
import Glibc

package enum ChildProcess {
    package enum Failure: Error, Equatable, Sendable {
        case notFound
        case notStarted(SystemError)
    }

    package enum Outcome: Equatable, Sendable {
        case exited(Int32)
        case killed(signal: Int32)
    }

    /// Blocks until the process exits. `environment` contains lines of the form `NAME=value`. A command without a slash is searched for in
    /// PATH.
    package static func run(_ words: [String], environment: [String]) throws(Failure) -> Outcome {
        guard let program = words.first, !program.isEmpty else { throw .notFound }
        var actions = unsafe posix_spawn_file_actions_t()
        unsafe posix_spawn_file_actions_init(&actions)
        defer { unsafe posix_spawn_file_actions_destroy(&actions) }
        unsafe posix_spawn_file_actions_addopen(&actions, 0, "/dev/null", O_RDONLY, 0)
        let (process, code) = unsafe ProcessSpawner.spawn(
            program, words, environment: environment, actions: &actions, searchesPath: true, isGroup: false)
        guard code == 0 else {
            throw code == ENOENT ? .notFound : .notStarted(SystemError("exec", program, code: code))
        }
        var status: Int32 = 0
        while unsafe waitpid(process, &status, 0) < 0, errno == EINTR {}
        let signal = status & 0x7f
        return signal == 0 ? .exited((status >> 8) & 0xff) : .killed(signal: signal)
    }

    /// The environment variables of this process, as `NAME=value` strings.
    package static var environment: [String] {
        var lines: [String] = []
        var entry = unsafe environ
        while let text = unsafe entry.pointee {
            unsafe lines.append(String(cString: text))
            unsafe entry += 1
        }
        return lines
    }
}
