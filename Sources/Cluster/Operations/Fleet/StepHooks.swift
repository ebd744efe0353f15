// `spec.hooks` runs programs before and after each step, on the machine where the operation was started. An agent that conducts
// runs none, because whoever can write its inventory file must not be able to run programs. For the same reason hooks are
// taken only from the operator's own file, never from an inventory that a host has supplied.

import AgentAPI
import Inventory
import JSON
import Linux
import Planner

package struct StepHooks: FleetComponent {
    package let fleet: Fleet

    /// What a hook reads on its standard input.
    struct Step: Sendable {
        var operation: String
        var name: String
        var number: Int
        var count: Int
        var failure: String?

        func json(_ moment: Hooks.Event, _ cluster: String) -> JSONValue {
            var members: [JSONValue.Member] = [
                .init("schemaVersion", .number(1)), .init("hook", .string(moment.rawValue)), .init("cluster", .string(cluster)),
                .init("operation", .string(operation)), .init("step", .string(name)), .init("number", .number(number)),
                .init("count", .number(count)),
            ]
            if let failure { members.append(.init("failure", .string(failure))) }
            return .object(members)
        }
    }

    /// An error can be long, so only its beginning is passed to the hook.
    private static let failureLengthMax = 4_000
    private static let outputBytesMax = 4_096

    /// Throws when the hook fails. Its output is shown.
    func run(_ moment: Hooks.Event, _ step: Step) async throws(OperationError) {
        guard let hooks = fleet.operatorHooks, let command = hooks.command(moment) else { return }
        var step = step
        step.failure = step.failure.map { String($0.prefix(Self.failureLengthMax)) }
        let (seconds, input) = (hooks.timeoutSeconds, Array((step.json(moment, cluster).text() + "\n").utf8))
        let result = await runBlocking { () -> Result<PipedProcess.Result, SystemError> in
            do throws(SystemError) {
                return .success(try PipedProcess.run(command, input: input, within: UInt64(seconds) * 1_000_000_000))
            } catch { return .failure(error) }
        }
        var complaint: String?
        switch result {
        case .failure(let error): complaint = "\(error)"
        case .success(let ended):
            for line in String(decoding: ended.output.prefix(Self.outputBytesMax), as: UTF8.self).split(separator: "\n") {
                events.log("\(moment.rawValue): \(line)")
            }
            switch ended.outcome {
            case _ where ended.timedOut: complaint = "killed after exceeding \(seconds) s (spec.hooks.timeout)"
            case .exited(0): break
            case .exited(let code): complaint = "exited with code \(code)"
            case .killed(let signal): complaint = "killed by signal \(signal)"
            }
        }
        if let complaint { throw OperationError(code: 4, text: "spec.hooks.\(moment.rawValue) \(command[0]): \(complaint)") }
    }

    /// For hooks whose failure no longer changes anything.
    func runAndLogFailure(_ moment: Hooks.Event, _ step: Step) async {
        do throws(OperationError) { try await run(moment, step) } catch { events.log(error.text) }
    }
}
