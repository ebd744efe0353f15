// The progress that an operation publishes to the hosts for observers: its safety check results, its current step, and what it is waiting
// for. Only the coordinator knows this; agents see individual steps.

import AgentProtocol

package typealias OperationStatus = AgentPB.OperationStatus

extension OperationStatus {
    private static let checksMax = 32
    package static let heartbeatInterval = Duration.seconds(2)
    /// A coordinator that has been silent for this long has ended, or is cut off.
    package static let silenceMax = Duration.seconds(8)

    /// The report comes from another machine.
    package var sanitized: Self {
        let kept = checks.prefix(Self.checksMax).map {
            AgentPB.SafetyResult(name: $0.name.reported, state: $0.state, details: $0.details.reported)
        }
        return Self(operation: operation.reported, number: number, checks: kept, step: step.reported, waiting: waiting.reported)
    }

    /// A check may be evaluated more than once; the latest result replaces earlier ones.
    package mutating func record(_ check: AgentPB.SafetyResult) {
        if let place = checks.firstIndex(where: { $0.name == check.name }) { checks[place] = check } else { checks.append(check) }
    }

    package mutating func record(_ report: SafetyCheckReport) {
        let refusals = report.refusals
        for verdict in report.verdicts where verdict.check != .margin {
            let state: AgentPB.SafetyResult.State =
                verdict.isInformational ? .informational : verdict.passes ? .passed : refusals.contains(verdict) ? .refused : .overridden
            record(AgentPB.SafetyResult(name: verdict.check.rawValue, state: state, details: verdict.evidence))
        }
    }
}
