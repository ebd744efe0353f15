// One SSH session in which a host's relay opens connections for this machine. ssh exits when its input ends, so at the latest with this
// process.

import Glibc
import IO
import Inventory
import Linux
import Operations

final class SSHTunnel: Sendable {
    enum State: Sendable {
        case starting
        case open(StreamMultiplexer)
        /// It has never worked. The time is monotonic.
        case failed(OperationError, at: UInt64)
        case ended
    }

    let startedAt = Clock.monotonic()
    private let current = Mutex(State.starting)
    private let errorOutput = Mutex("")

    /// Known after a failure. ssh has no address for a connection through a proxy, which the user's configuration may name.
    var usedProxy: Bool { errorOutput.withLock { $0.contains("UNKNOWN port 65535") } }
    /// Known after a failure. A refusal shows that the host is up.
    var wasPortClosed: Bool { errorOutput.withLock { $0.contains("Connection refused") } }

    var state: State { current.withLock { $0 } }

    init(to host: Inventory.Host, _ ssh: SSHTransport) {
        BackgroundThread.detach(name: "ssh") { [self] in
            let last: State
            do {
                try run(host, ssh)
                last = .ended
            } catch { last = .failed(OperationError(error), at: Clock.monotonic()) }
            current.withLock { $0 = last }
        }
    }

    private func run(_ host: Inventory.Host, _ ssh: SSHTransport) throws {
        let words = try ssh.relayCommand(host)
        var ends: [Int32] = [-1, -1]
        guard unsafe socketpair(AF_UNIX, Int32(SOCK_STREAM.rawValue | SOCK_CLOEXEC.rawValue), 0, &ends) == 0 else {
            throw SystemError("socketpair")
        }
        let errors = try ErrorOutput(waitingFor: nil)
        // In its own process group, so that an operation can end its step after Ctrl-C.
        let process = Result { try PipedProcess.start(words, input: ends[1], output: ends[1], errors: errors.writeEnd, isGroup: true) }
        close(ends[1])
        let multiplexer = StreamMultiplexer.connect(over: ends[0])
        if let multiplexer {
            current.withLock { $0 = .open(multiplexer) }
            multiplexer.run()
            current.withLock { $0 = .ended }
        }
        let outcome = process.map(PipedProcess.wait)
        let lines = errors.finish()
        errorOutput.withLock { $0 = lines.joined(separator: "\n") }
        if multiplexer == nil { throw ssh.failure(host, try outcome.get(), lines) }
    }
}
