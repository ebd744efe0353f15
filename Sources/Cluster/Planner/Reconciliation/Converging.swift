// Operations that agents carry out by themselves, following the inventory file on their hosts, and what they report about them.

import Protobuf

/// Names for the operations that agents carry out by themselves.
package enum Converging {
    package static let kind = "converge"
    package static func name(_ host: String) -> String { "agent:\(host)" }
}

extension AgentPB.Operation {
    /// Carried out by an agent, not by an operator who took it over.
    package var isAgents: Bool { kind == Converging.kind && owner.hasPrefix("agent:") }
}

/// What the agent reports about its work on the file.
package struct ConvergenceNews: Sendable, Equatable {
    package var news = ""
    package var needsOperator = false
    package var isConducting = false
    /// The cluster is what the file says: nobody has to read it.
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

    /// Nanoseconds; `chance` is below one.
    package mutating func failed(chance: Double) -> UInt64 {
        let seconds = min(Self.secondsMax, 2 << UInt64(min(failures, 10)))
        failures += 1
        // A quarter less to a quarter more, so that hosts do not try in step.
        return UInt64(Double(seconds) * 1_000_000_000 * (0.75 + chance / 2))
    }

    package mutating func reset() { failures = 0 }
}
