// Runs a child process to completion with a short input on stdin, and collects its stdout. By default it inherits stderr.

import CLinux
import Glibc

package enum PipedProcess {
    package struct Result: Sendable {
        package var outcome: ChildProcess.Outcome
        package var output: [UInt8]
        /// The process was killed because it exceeded its timeout.
        package var timedOut = false
    }

    /// The input must fit into the pipe buffer, because it is written before any output is read.
    private static let inputMax = 60_000
    /// The maximum output that is kept from a process with a timeout.
    private static let outputMax = 1 << 20
    /// The time between SIGTERM and SIGKILL.
    private static let grace: UInt64 = 2_000_000_000

    /// Blocks until the process exits. A command without a slash is searched for in PATH.
    ///
    /// `nanoseconds` is the timeout, after which the whole process group is killed. If the process itself exits in time, its background
    /// children may keep running, but their output is ignored.
    ///
    /// `inputFile` is an open file to read instead of `input`, and `errorFile` one that receives stderr. A process without a timeout is
    /// killed if it prints more than `outputLimit` bytes.
    package static func run(
        _ words: [String], input: [UInt8], within nanoseconds: UInt64? = nil, inputFile: Int32? = nil, errorFile: Int32? = nil,
        outputLimit: Int = .max
    ) throws(SystemError) -> Result {
        guard !words.isEmpty, input.count <= inputMax else {
            throw SystemError("exec", words.first ?? "", code: EINVAL)
        }
        let end = nanoseconds.map { Clock.monotonic() + $0 }
        var down: [Int32] = [-1, -1]
        var up: [Int32] = [-1, -1]
        guard unsafe covey_pipe(&down) == 0, unsafe covey_pipe(&up) == 0 else { throw SystemError("pipe") }
        let process: pid_t
        do throws(SystemError) {
            process = try start(words, input: inputFile ?? down[0], output: up[1], errors: errorFile, isGroup: end != nil)
        } catch {
            for end in down + up { close(end) }
            throw error
        }
        close(down[0])
        close(up[1])
        defer { close(up[0]) }
        signal(SIGPIPE, SIG_IGN)
        // Write errors are ignored: if the process did not read its input, its exit code reports the failure.
        _ = unsafe input.withUnsafeBytes { unsafe write(down[1], $0.baseAddress, $0.count) }
        close(down[1])
        let (output, isLate) = end.map { readOutput(up[0], of: process, until: $0) } ?? (readOutput(up[0], limit: outputLimit), false)
        if isLate { stop(process) }
        if output.count > outputLimit { kill(process, SIGKILL) }
        return Result(outcome: wait(for: process), output: output, timedOut: isLate)
    }

    package static func wait(for process: pid_t) -> ChildProcess.Outcome {
        var status: Int32 = 0
        while unsafe waitpid(process, &status, 0) < 0, errno == EINTR {}
        let signal = status & 0x7f
        return signal == 0 ? .exited(status >> 8 & 0xff) : .killed(signal: signal)
    }

    /// `isGroup` gives the process its own process group, so that it can be killed together with its children.
    package static func start(_ words: [String], input: Int32, output: Int32, errors: Int32?, isGroup: Bool) throws(SystemError) -> pid_t {
        let program = words.first ?? ""
        var actions = unsafe posix_spawn_file_actions_t()
        unsafe posix_spawn_file_actions_init(&actions)
        defer { unsafe posix_spawn_file_actions_destroy(&actions) }
        unsafe posix_spawn_file_actions_adddup2(&actions, input, 0)
        unsafe posix_spawn_file_actions_adddup2(&actions, output, 1)
        if let errors { unsafe posix_spawn_file_actions_adddup2(&actions, errors, 2) }
        let (process, code) = unsafe ProcessSpawner.spawn(program, words, actions: &actions, searchesPath: true, isGroup: isGroup)
        guard code == 0 else { throw SystemError("exec", program, code: code) }
        return process
    }

    /// Reads from the pipe until EOF, that is, until every process has closed its write end, or until `limit` is exceeded.
    private static func readOutput(_ descriptor: Int32, limit: Int) -> [UInt8] {
        var output: [UInt8] = []
        var buffer = [UInt8](repeating: 0, count: 65536)
        while output.count <= limit {
            let count = unsafe read(descriptor, &buffer, buffer.count)
            if count < 0 && errno == EINTR { continue }
            if count <= 0 { break }
            output += buffer[..<count]
        }
        return output
    }

    /// Reads output until the process exits or the deadline `end` passes.
    private static func readOutput(_ descriptor: Int32, of process: pid_t, until end: UInt64) -> (output: [UInt8], isLate: Bool) {
        var output: [UInt8] = []
        var buffer = [UInt8](repeating: 0, count: 65536)
        var isOpen = true
        while Clock.monotonic() < end {
            // Check for exit before reading, because all output of an exited process is already in the pipe.
            let hasEnded = covey_has_ended(process) != 0
            var pollEntry = pollfd(fd: descriptor, events: Int16(POLLIN), revents: 0)
            guard isOpen, unsafe poll(&pollEntry, 1, hasEnded ? 0 : 20) > 0 else {
                if hasEnded { return (output, false) }
                if !isOpen { usleep(5_000) }
                continue
            }
            let count = unsafe read(descriptor, &buffer, buffer.count)
            if count > 0 { output += buffer[..<count].prefix(outputMax - output.count) }
            if count == 0 { isOpen = false }
        }
        return (output, true)
    }

    /// Kills the process group. The process has not been reaped yet, so its group ID cannot have been reused.
    private static func stop(_ process: pid_t) {
        kill(-process, SIGTERM)
        let end = Clock.monotonic() + grace
        while Clock.monotonic() < end, covey_has_ended(process) == 0 { usleep(5_000) }
        kill(-process, SIGKILL)
    }
}
