// Runs an untrusted binary in a sandbox: with a timeout, with an empty environment, and as an unprivileged user. Its stdout is returned,
// and its stderr is discarded.

import CLinux
import Glibc

package enum SandboxedProcess {
    /// Longer output is treated as invalid.
    private static let outputMax = 1 << 20

    /// Blocks until the process finishes, but kills it after `seconds`. Callers that are not root pass nil for `user`, which runs the
    /// binary as the current user.
    package static func run(
        _ path: String, _ words: [String], user: (user: UInt32, group: UInt32)?, seconds: UInt64 = 10
    ) throws(SystemError) -> PipedProcess.Result {
        let program = unsafe covey_open(path, O_RDONLY, 0)
        guard program >= 0 else { throw SystemError("open", path) }
        defer { close(program) }
        let nothing = unsafe covey_open("/dev/null", O_RDWR, 0)
        guard nothing >= 0 else { throw SystemError("open", "/dev/null") }
        defer { close(nothing) }
        var pipeEnds: [Int32] = [-1, -1]
        guard unsafe covey_pipe(&pipeEnds) == 0 else { throw SystemError("pipe") }
        defer { close(pipeEnds[0]) }
        var arguments = unsafe ([path] + words).map { unsafe strdup($0) } + [nil]
        defer { for i in unsafe arguments.indices { unsafe free(arguments[i]) } }
        let process = unsafe covey_spawn_confined(program, &arguments, nothing, pipeEnds[1], user?.user ?? 0, user?.group ?? 0)
        close(pipeEnds[1])
        guard process > 0 else { throw SystemError("start", path) }
        let end = Clock.monotonic() + seconds * 1_000_000_000
        let output = readOutput(pipeEnds[0], until: end)
        // After closing its output, the process may use the rest of the timeout to exit.
        while output != nil, Clock.monotonic() < end, covey_has_ended(process) == 0 { usleep(500) }
        // The process has not been reaped yet, so its process group ID cannot have been reused. This also kills its children.
        kill(-process, SIGKILL)
        var status: Int32 = 0
        while unsafe waitpid(process, &status, 0) < 0, errno == EINTR {}
        let signal = status & 0x7f
        return PipedProcess.Result(
            outcome: signal == 0 ? .exited(status >> 8 & 0xff) : .killed(signal: signal), output: output ?? [])
    }

    /// Reads until EOF. Returns nil on timeout or if the output exceeds `outputMax`.
    private static func readOutput(_ descriptor: Int32, until end: UInt64) -> [UInt8]? {
        var output: [UInt8] = []
        var buffer = [UInt8](repeating: 0, count: 65536)
        while output.count <= outputMax {
            let now = Clock.monotonic()
            guard now < end else { return nil }
            var pollEntry = pollfd(fd: descriptor, events: Int16(POLLIN), revents: 0)
            let ready = unsafe poll(&pollEntry, 1, Int32((end - now) / 1_000_000) + 1)
            if ready == 0 || ready < 0 && errno == EINTR { continue }
            let count = unsafe read(descriptor, &buffer, buffer.count)
            if count < 0 && errno == EINTR { continue }
            if count <= 0 { return output }
            output += buffer[..<count]
        }
        return nil
    }
}
