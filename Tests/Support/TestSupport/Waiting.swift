// Waits in tests for a condition, never for a fixed time.

import Glibc

/// Checks until the condition holds. Returns false when it does not within a generous time.
package func eventually(seconds: Int = 120, _ condition: () throws -> Bool) rethrows -> Bool {
    for _ in 0..<(seconds * 500) {
        if try condition() { return true }
        usleep(2_000)
    }
    return try condition()
}

/// Sleeps. Only for tests that verify that nothing happens during a period of time.
package func letTimePass(milliseconds: UInt32) { usleep(milliseconds * 1_000) }

/// Like `eventually`, for async tests. It suspends instead of blocking, because other tasks may need the thread.
package func eventuallyAsync(seconds: Int = 120, _ condition: () async throws -> Bool) async rethrows -> Bool {
    for _ in 0..<(seconds * 500) {
        if try await condition() { return true }
        // Tests are not cancelled.
        try? await Task.sleep(for: .milliseconds(2))
    }
    return try await condition()
}

package func timePasses(milliseconds: Int) async {
    try? await Task.sleep(for: .milliseconds(milliseconds))
}
