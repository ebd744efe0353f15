// Prints which requests a command is still waiting for.

import Linux
import Rules

extension PendingRequests {
    /// Logs the overdue requests every few seconds, until the process exits.
    package func reportPeriodically(_ events: ProgressLog) async {
        var waiting = WaitReporter(since: Clock.monotonic())
        var isOpen = false
        // The task is cancelled when its session ends, and a command may open several.
        while (try? await Task.sleep(for: .seconds(1))) != nil {
            let now = Clock.monotonic()
            let open = overdue(at: now)
            if open.isEmpty {
                isOpen = false
                continue
            }
            // These requests are already three seconds old, so they are printed at once.
            if !isOpen { waiting = WaitReporter(since: now - Self.overdueAfter) }
            isOpen = true
            if let line = waiting.line("no response yet from \(open.joined(separator: ", "))", at: now) { events.log(line) }
        }
    }
}
