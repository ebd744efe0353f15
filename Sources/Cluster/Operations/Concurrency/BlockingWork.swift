// Lets tasks call code that blocks; also finds the address at which a host reaches its own member.

import Inventory
import Linux

/// Runs blocking code on a thread of its own, because the threads of tasks must not block.
package func runBlocking<Value: Sendable>(_ body: @escaping @Sendable () -> Value) async -> Value {
    await withCheckedContinuation { continuation in
        BackgroundThread(name: "handshake") { continuation.resume(returning: body()) }.detach()
    }
}

/// Work on a thread of its own, while the thread that began it does something else.
package final class BackgroundWork: Sendable {
    private final class Outcome: Sendable { let value = Mutex<Result<Void, any Error>>(.success(())) }

    private let outcome: Outcome
    private let thread: BackgroundThread

    package init(_ name: String, _ body: @escaping @Sendable () throws -> Void) {
        let outcome = Outcome()
        self.outcome = outcome
        thread = BackgroundThread(name: name) {
            let result = Result { try body() }
            outcome.value.withLock { $0 = result }
        }
    }

    /// True once it has ended with an error.
    package var hasFailed: Bool { outcome.value.withLock { if case .failure = $0 { true } else { false } } }

    /// Waits for its end, and throws what it threw. Must be called once.
    package func wait() throws {
        thread.join()
        try outcome.value.withLock { $0 }.get()
    }
}

extension Inventory {
    /// The address at which a host reaches its own member.
    package func localAddress(_ host: Host) -> String {
        guard let listenAddress else { return host.address }
        guard AddressText.isWildcard(listenAddress) else { return listenAddress }
        return listenAddress == "::" ? "::1" : "127.0.0.1"
    }
}
