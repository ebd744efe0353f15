// Prints progress while an operation goes through its steps.

import AgentAPI
import Linux

/// Prints a line when a step ends, with the time it took.
package final class StepProgress: @unchecked Sendable {
    // Used by one task after the other.
    private let fleet: Fleet
    private var events: ProgressLog { fleet.events }
    private let operation: String
    private let count: Int
    private var number = 0

    package init(_ fleet: Fleet, _ operation: String, _ count: Int) {
        self.fleet = fleet
        self.operation = operation
        self.count = count
    }

    package func run(_ name: String, _ text: String, _ body: () async throws(OperationError) -> Void) async throws(OperationError) {
        try await run(name, { text }, body)
    }

    /// `text`: the result, evaluated when the step is done.
    package func run(
        _ name: String, _ text: () async -> String, _ body: () async throws(OperationError) -> Void
    ) async throws(OperationError) {
        number += 1
        try fleet.checkInterruption(before: "\(number)/\(count) \(name)")
        fleet.progressPublisher.publish { status in (status.step, status.waiting) = ("\(number) of \(count): \(name)", "") }
        var step = StepHooks.Step(operation: operation, name: name, number: number, count: count)
        try await fleet.hooks.run(.beforeStep, step)
        let start = Clock.monotonic()
        do throws(OperationError) { try await body() } catch {
            events.log("[FAIL] \(number)/\(count) \(name)  \(error)")
            step.failure = error.text
            await fleet.hooks.runAndLogFailure(.onFailure, step)
            throw error
        }
        let took = ProgressLog.seconds(Clock.monotonic() - start)
        events.log("[ok ] \(number)/\(count) \(name)  \(await text())  \(took)")
        await fleet.hooks.runAndLogFailure(.afterStep, step)
    }
}
