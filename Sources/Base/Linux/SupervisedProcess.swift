// A long-running child process whose output goes to a file. It has its own process group, so that Ctrl-C reaches only the parent, which can
// then stop it cleanly. The child calls `endWithParent` so that it never outlives the parent.

import CLinux
import Glibc

package struct SupervisedProcess: Sendable, Equatable {
    package enum Exit: Sendable, Equatable, CustomStringConvertible {
        case code(Int32)
        case signal(Int32)

        package var description: String {
            switch self {
            case .code(let code): "exit code \(code)"
            case .signal(let number): "signal \(number) (\(unsafe String(cString: strsignal(number))))"
            }
        }
    }

    package let id: pid_t

    /// `words` is the complete argv, including argv[0]. The output is appended to `log`.
    package static func start(_ program: String, _ words: [String], log: String) throws(SystemError)
        -> SupervisedProcess
    {
        var actions = unsafe posix_spawn_file_actions_t()
        unsafe posix_spawn_file_actions_init(&actions)
        defer { unsafe posix_spawn_file_actions_destroy(&actions) }
        unsafe posix_spawn_file_actions_addopen(&actions, 0, "/dev/null", O_RDONLY, 0)
        unsafe posix_spawn_file_actions_addopen(&actions, 1, log, O_WRONLY | O_CREAT | O_APPEND, 0o600)
        unsafe posix_spawn_file_actions_adddup2(&actions, 1, 2)
        let (id, result) = unsafe ProcessSpawner.spawn(program, words, actions: &actions, searchesPath: false, isGroup: true)
        guard result == 0 else { throw SystemError("start", program, code: result) }
        return SupervisedProcess(id: id)
    }

    package func send(_ signal: Int32) { kill(id, signal) }

    /// How the process ended; nil while it runs. Once an exit has been returned, the PID may be reused by another process.
    package func exit() -> Exit? {
        var status: Int32 = 0
        guard unsafe waitpid(id, &status, WNOHANG) == id else { return nil }
        return status & 0x7f == 0 ? .code(status >> 8 & 0xff) : .signal(status & 0x7f)
    }

    /// Makes the kernel send `signal` to this process when the parent thread that started it ends. The child must call this first. Returns
    /// false if the parent has already ended. The setting survives `exec`.
    package static func endWithParent(_ parent: pid_t, _ signal: Int32) -> Bool {
        covey_end_with_parent(signal)
        return getppid() == parent
    }

    /// Replaces this process's image with `execv`. Returns only on failure.
    package static func exec(_ program: String, _ words: [String]) -> SystemError {
        var arguments = unsafe words.map { unsafe strdup($0) } + [nil]
        unsafe execv(program, &arguments)
        return SystemError("execute", program)
    }
}
