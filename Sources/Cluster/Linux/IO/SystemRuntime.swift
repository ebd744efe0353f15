// The real clocks, randomness and signals, for operations and agents.

import CLinux
import Glibc
import Linux
import Operations

/// What an agent needs beyond the `Runtime` of an operation.
package protocol HostRuntime: Runtime {
    var isClockSynchronized: Bool { get }
    /// Runs work that blocks, without blocking the caller's thread.
    func offload<Value: Sendable>(_ work: @escaping @Sendable () -> Value) async -> Value
    /// Nil if the work has not ended within the limit. It then goes on.
    func offload<Value: Sendable>(for limit: Duration, _ work: @escaping @Sendable () -> Value) async -> Value?
    /// An executor whose jobs may block.
    func makeExecutor(name: String) -> any SerialExecutor
    /// Drills kill the process here, for example with COVEY_AGENT_CRASH=render/intent.
    func crashPoint(_ point: String)
    /// Ends the process with a failure.
    func terminate()
}

package struct SystemRuntime: HostRuntime {
    private let interruption: InterruptHandler

    package init(_ interruption: InterruptHandler) { self.interruption = interruption }

    package var monotonic: UInt64 { Clock.monotonic() }
    package var wall: UInt64 { UInt64(Clock.wall()) }
    package var isInterrupted: Bool { interruption.isRequested }

    package func sleep(_ duration: Duration) async {
        try? await Task.sleep(for: duration)  // cancellation only shortens the pause
    }

    package func random() -> UInt64 { UInt64.random(in: 0 ... .max) }
    package func deferSignals(_ isOn: Bool) { if isOn { interruption.begin() } else { interruption.end() } }

    package var isClockSynchronized: Bool { covey_clock_is_synchronised() != 0 }
    package func offload<Value: Sendable>(_ work: @escaping @Sendable () -> Value) async -> Value { await runBlocking(work) }

    package func offload<Value: Sendable>(for limit: Duration, _ work: @escaping @Sendable () -> Value) async -> Value? {
        let results = AsyncStream.makeStream(of: Value.self)
        Task { results.continuation.yield(await runBlocking(work)) }
        let timer = Task {
            await sleep(limit)
            results.continuation.finish()
        }
        defer { timer.cancel() }
        return await results.stream.first { _ in true }
    }

    package func makeExecutor(name: String) -> any SerialExecutor { ThreadExecutor(name: name) }
    package func crashPoint(_ point: String) { if ProcessEnvironment["COVEY_AGENT_CRASH"] == point { kill(getpid(), SIGKILL) } }
    package func terminate() { exit(1) }
}
