// Prints which requests a command is still waiting for.

import AgentAPI
import Linux
import Planner

extension OpenQuestions {
    /// Says so every few seconds, as long as the program runs.
    package func tell(_ events: EventLines) async {
        var waiting = Waiting(since: Clock.monotonic())
        var isOpen = false
        while true {
            try? await Task.sleep(for: .seconds(1))  // tasks are not cancelled
            let now = Clock.monotonic()
            let open = overdue(at: now)
            if open.isEmpty {
                isOpen = false
                continue
            }
            // These questions have been open for three seconds already, so they are printed at once.
            if !isOpen { waiting = Waiting(since: now - Waiting.silence) }
            isOpen = true
            if let line = waiting.line("no response yet from \(open.joined(separator: ", "))", at: now) { events.tell(line) }
        }
    }
}
