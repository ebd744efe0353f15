// Prints an operation's progress, asks for confirmation, and runs `spec.hooks`. Hooks come only from the operator's own inventory file.
// Agents run none, because writing a host's inventory file must not be enough to execute commands.

import Glibc
import Inventory
import JSON
import Linux
import Operations
import Primitives
import Rules

package struct TerminalConsole: OperatorConsole {
    /// What happens when an operation has losses.
    package enum Confirmation: Sendable {
        /// Asks on the terminal, and fails if there is none.
        case prompt
        case assumeYes
        /// For agents, which may never accept a loss.
        case refuse
    }

    private static let failureLengthMax = 4_000
    private static let hookOutputBytesMax = 4_096

    private let cluster: String
    private let progress: ProgressLog
    private let hooks: Hooks?
    private let confirmation: Confirmation

    package init(_ inventory: Inventory, hooks: Hooks?, confirmation: Confirmation) {
        (cluster, progress, self.hooks, self.confirmation) = (inventory.name, ProgressLog(inventory), hooks, confirmation)
    }

    package func log(_ host: String, _ text: String) { if host.isEmpty { progress.log(text) } else { progress.log(host, text) } }

    package func show(_ text: String) { TerminalOutput.data(text) }

    package func show(_ plan: ChangePlan, _ inventory: Inventory) {
        if TerminalOutput.isJSONMode.isSet {
            TerminalOutput.document(plan.json(inventory))
        } else {
            TerminalOutput.data(plan.text(inventory))
        }
    }

    package func confirm(_ impact: Impact) async throws(OperationError) {
        guard !impact.losses.isEmpty, confirmation != .assumeYes else { return }
        guard confirmation == .prompt else {
            let losses = impact.losses.map(\.text).joined(separator: "; ")
            throw OperationError(.refused, text: "only an operator can confirm this change, which \(losses)")
        }
        guard isatty(STDIN_FILENO) == 1, isatty(STDERR_FILENO) == 1 else {
            throw OperationError(.refused, text: "this operation needs confirmation.\nReview the plan, and add --yes")
        }
        // The plan went to standard output, which the user may not see.
        if isatty(STDOUT_FILENO) != 1 || TerminalOutput.isJSONMode.isSet { TerminalOutput.error(impact.text) }
        TerminalOutput.error("Type yes to continue with cluster \(cluster): ")
        guard await runBlocking({ readLine() })?.split(whereSeparator: \.isWhitespace) == ["yes"] else {
            throw OperationError(.refused, text: "not confirmed.")
        }
    }

    package func noteCompletedChange() { CommandFailure.note(.cluster) }

    /// Throws if the hook fails. Its output is logged.
    package func runHook(_ event: Hooks.Event, _ context: HookContext) async throws(OperationError) {
        guard let hooks, let command = hooks.command(event) else { return }
        let (seconds, input) = (hooks.timeoutSeconds, Array((json(event, context).text() + "\n").utf8))
        let result = await runBlocking { () -> Result<PipedProcess.Result, SystemError> in
            do throws(SystemError) {
                return .success(try PipedProcess.run(command, input: input, within: UInt64(seconds) * 1_000_000_000))
            } catch { return .failure(error) }
        }
        let problem: String
        switch result {
        case .failure(let error): problem = "\(error)"
        case .success(let ended):
            for line in String(decoding: ended.output.prefix(Self.hookOutputBytesMax), as: UTF8.self).split(separator: "\n") {
                progress.log("\(event.rawValue): \(line)")
            }
            switch ended.outcome {
            case _ where ended.timedOut: problem = "killed after exceeding \(seconds) s (spec.hooks.timeout)"
            case .exited(0): return
            case .exited(let code): problem = "exited with code \(code)"
            case .killed(let signal): problem = "killed by signal \(signal)"
            }
        }
        throw OperationError(.stopped, text: "spec.hooks.\(event.rawValue) \(command[0]): \(problem)")
    }

    /// The hook's standard input.
    private func json(_ event: Hooks.Event, _ context: HookContext) -> JSONValue {
        var members: [JSONValue.Member] = [
            .init("schemaVersion", .number(1)), .init("hook", .string(event.rawValue)), .init("cluster", .string(cluster)),
            .init("operation", .string(context.operation)), .init("step", .string(context.name)), .init("number", .number(context.number)),
            .init("count", .number(context.count)),
        ]
        if let failure = context.failure { members.append(.init("failure", .string(String(failure.prefix(Self.failureLengthMax))))) }
        return .object(members)
    }
}
