// What a command says and returns when it fails.

import IO
import Operations
import Testing

@Suite struct CommandFailureTests {
    private let refusal = OperationError(.refused, text: "CLOCK: kv2 is ahead")

    @Test(
        arguments: [
            (.none, 3, "refused, nothing was changed."), (.preparations, 3, "refused, the cluster is as it was."),
            (.cluster, 4, "stopped, but the steps above have taken effect."),
        ] as [(CommandFailure.Changes, Int32, String)])
    func `a refusal says what was changed before it`(changes: CommandFailure.Changes, exitCode: Int32, summary: String) {
        let failure = CommandFailure(refusal, after: changes)
        #expect(failure.exitCode == exitCode && failure.text == summary + "\n" + refusal.text)
    }

    @Test func `an operation that was rolled back does not claim to have changed nothing`() {
        var undone = refusal
        undone.cause = .rolledBack
        #expect(CommandFailure(undone, after: .none).text.hasPrefix("refused, the cluster is as it was."))
    }

    @Test(arguments: [(.failed, 1), (.usage, 2), (.stopped, 4), (.locked, 5), (.unobservable, 14)] as [(OperationError.Kind, Int32)])
    func `other failures keep their text`(kind: OperationError.Kind, exitCode: Int32) {
        let failure = CommandFailure(OperationError(kind, text: "why"), after: .cluster)
        #expect(failure.exitCode == exitCode && failure.text == "why")
    }
}
