// Operations that agents run on their own to reconcile the cluster with the inventory file, and their status.

import Protobuf

/// Names for the operations that agents carry out by themselves.
package enum Converging {
    package static let kind = "converge"
    package static func name(_ host: String) -> String { "agent:\(host)" }
}

extension AgentPB.Operation {
    /// Whether an agent owns the operation, rather than an operator who took it over.
    package var isAgents: Bool { kind == Converging.kind && owner.hasPrefix("agent:") }
}

/// The reconciler's status, as the agent reports it.
package struct ConvergenceNews: Sendable, Equatable {
    package var news = ""
    package var needsOperator = false
    package var isConducting = false
    /// The cluster matches the file, so the status needs no attention.
    package var isSettled = false

    package init(news: String = "", needsOperator: Bool = false, isConducting: Bool = false, isSettled: Bool = false) {
        self.news = news
        self.needsOperator = needsOperator
        self.isConducting = isConducting
        self.isSettled = isSettled
    }
}

/// Decides when to try again after a failure.
package struct ConvergenceBackoff: Sendable, Equatable {
    package static let secondsMax: UInt64 = 120
    package private(set) var failures = 0

    package init(failures: Int = 0) {
        self.failures = failures
    }

    /// Records a failure and returns the delay in nanoseconds. `chance`: a random number in 0..<1.
    package mutating func failed(chance: Double) -> UInt64 {
        let seconds = min(Self.secondsMax, 2 << UInt64(min(failures, 10)))
        failures += 1
        // Add 25 % jitter so that hosts do not retry at the same time.
        return UInt64(Double(seconds) * 1_000_000_000 * (0.75 + chance / 2))
    }

    package mutating func reset() { failures = 0 }
}
