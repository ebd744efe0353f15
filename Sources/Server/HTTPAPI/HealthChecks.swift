// `/health`, `/livez` and `/readyz`: which checks run, in which order, and the exact bodies that existing probes and load balancers
// parse.

import HTTP1
import Primitives

/// The member's state, as input to the health checks.
package struct HealthCheckInputs: Equatable, Sendable {
    package enum AlarmKind: String, Equatable, Sendable { case noSpace = "NOSPACE", corrupt = "CORRUPT", unknown = "UNKNOWN" }

    package var alarms: [AlarmKind]
    package var hasLeader: Bool
    package var isLearner: Bool
    /// The error of a local read; nil when it succeeded.
    package var serializableRead: String?
    /// The error of a linearizable read; nil when it succeeded or was not needed.
    package var linearizableRead: String?

    package init(
        alarms: [AlarmKind] = [], hasLeader: Bool = true, isLearner: Bool = false, serializableRead: String? = nil,
        linearizableRead: String? = nil
    ) {
        self.alarms = alarms
        self.hasLeader = hasLeader
        self.isLearner = isLearner
        self.serializableRead = serializableRead
        self.linearizableRead = linearizableRead
    }
}

package enum HealthEndpoint {
    /// Why `/health` reports false; nil when it reports true.
    package static func reason(_ facts: HealthCheckInputs, serializable: Bool, exclude: [String]) -> String? {
        if let alarm = facts.alarms.first(where: { !exclude.contains($0.rawValue) }) { return "ALARM \(alarm.rawValue)" }
        if !serializable && !facts.hasLeader { return "RAFT NO LEADER" }
        let failure = serializable ? facts.serializableRead : facts.linearizableRead
        return failure.map { "RANGE ERROR:\($0)" }
    }

    package static func response(reason: String?) -> PlainHTTPResponse {
        guard let reason else { return .text(200, #"{"health":"true","reason":""}"#, sniffable: true) }
        return .text(503, #"{"health":"false","reason":""# + escaped(reason) + "\"}\n")
    }

    private static func escaped(_ text: String) -> String {
        text.unicodeScalars.reduce(into: "") { result, scalar in
            switch scalar {
            case "\"": result += "\\\""
            case "\\": result += "\\\\"
            case "\n": result += "\\n"
            default: result.unicodeScalars.append(scalar)
            }
        }
    }
}

/// The checks behind `/livez` and `/readyz`. Each can also be requested alone, as a sub-path.
package enum LivezReadyzCheck: String, CaseIterable, Sendable {
    case dataCorruption = "data_corruption"
    case serializableRead = "serializable_read"
    case linearizableRead = "linearizable_read"
    case nonLearner = "non_learner"

    package static let live: [LivezReadyzCheck] = [.serializableRead]
    package static let ready: [LivezReadyzCheck] = [.dataCorruption, .serializableRead, .linearizableRead, .nonLearner]

    /// Why the check fails; nil when it passes.
    package func failure(_ facts: HealthCheckInputs) -> String? {
        switch self {
        case .dataCorruption: facts.alarms.contains(.corrupt) ? "alarm activated: CORRUPT" : nil
        case .serializableRead: facts.serializableRead
        case .linearizableRead: facts.linearizableRead
        case .nonLearner: facts.isLearner ? "not supported for learner" : nil
        }
    }

    package static func response(_ checks: [LivezReadyzCheck], _ facts: HealthCheckInputs, verbose: Bool) -> PlainHTTPResponse {
        var lines = ""
        var failed = false
        for check in checks {
            if let failure = check.failure(facts) {
                failed = true
                lines += "[-]\(check.rawValue) failed: \(failure)\n"
            } else {
                lines += "[+]\(check.rawValue) ok\n"
            }
        }
        return failed ? .text(503, lines + "\n") : .text(200, (verbose ? lines : "") + "ok\n")
    }
}
