// The progress that an operation publishes to the hosts for observers: its safety check results, its current step, and what it is waiting
// for. Only the coordinator knows this; agents see individual steps.

import AgentProtocol
import JSON
import Primitives
import Protobuf

package struct OperationStatus: AgentCommand {
    package static let name = "progress"

    package struct Check: Sendable, Equatable {
        package enum State: String, Sendable { case passed, informational, overridden, refused, waits }

        package var name: String
        package var state: State
        /// The check's finding, or what it is waiting for.
        package var details: String

        package init(_ name: String, _ state: State, _ seen: String) {
            self.name = name
            self.state = state
            self.details = seen
        }
    }

    private static let checksMax = 32
    private static let textMax = 500

    package var operation = ""
    /// A sequence number. Updates can arrive out of order, and the highest number wins.
    package var number: Int64 = 0
    package var checks: [Check] = []
    /// The current step, such as `3 of 9: add kv4 as a learner`.
    package var step = ""
    /// What the operation is waiting for; empty if it is not waiting.
    package var waiting = ""

    package init() {}

    package init?(_ json: JSONValue) {
        guard let operation = json["operation"]?.string, let number = json["number"]?.int64 else { return nil }
        func text(_ value: JSONValue?) -> String { String((value?.string ?? "").prefix(Self.textMax)) }
        self.operation = operation
        self.number = number
        step = text(json["step"])
        waiting = text(json["waiting"])
        checks = (json["checks"]?.array ?? []).prefix(Self.checksMax).compactMap { check in
            guard let state = check["state"]?.string.flatMap(Check.State.init) else { return nil }
            return Check(text(check["name"]), state, text(check["details"]))
        }
    }

    package var json: JSONValue {
        .object([
            .init("operation", .string(operation)), .init("number", .number(number)), .init("step", .string(step)),
            .init("waiting", .string(waiting)),
            .init(
                "checks",
                .array(
                    checks.map { check in
                        .object([
                            .init("name", .string(check.name)), .init("state", .string(check.state.rawValue)),
                            .init("details", .string(check.details)),
                        ])
                    })),
        ])
    }

    /// A check may be evaluated more than once; the latest result replaces earlier ones.
    package mutating func record(_ check: Check) {
        if let place = checks.firstIndex(where: { $0.name == check.name }) { checks[place] = check } else { checks.append(check) }
    }

    package mutating func record(_ report: SafetyCheckReport) {
        let refusals = report.refusals
        for verdict in report.verdicts where verdict.check != .margin {
            let state: Check.State =
                verdict.isInformational ? .informational : verdict.passes ? .passed : refusals.contains(verdict) ? .refused : .overridden
            record(Check(verdict.check.rawValue, state, verdict.evidence))
        }
    }
}

extension AgentPB.Operation {
    /// Nil if the coordinator has published no progress.
    package var parsedStatus: OperationStatus? {
        progress.isEmpty ? nil : (try? JSONValue(parsing: progress)).flatMap(OperationStatus.init)
    }
}
