// Operations that agents run on their own to reconcile the cluster with the inventory file, and their status.

import AgentProtocol
import Protobuf

/// Names for the operations that agents carry out by themselves.
package enum ReconcileOperationNames {
    package static let kind = "converge"
    package static func name(_ host: String) -> String { "agent:\(host)" }
}

extension AgentPB.Operation {
    package static let recoveryKind = "recover"

    /// Whether an agent owns the operation, rather than an operator who took it over.
    package var isOwnedByAgent: Bool { isReconciliation || maintenance != nil }

    /// Whether an agent is applying the hosts' inventory file.
    package var isReconciliation: Bool { kind == ReconcileOperationNames.kind && owner.hasPrefix("agent:") }
}

/// The reconciler's status, as the agent reports it.
package struct ReconcileStatus: Sendable, Equatable {
    package var message = ""
    package var needsOperator = false
    package var isCoordinating = false
    /// The cluster matches the file, so the status needs no attention.
    package var isSettled = false

    package init(message: String = "", needsOperator: Bool = false, isCoordinating: Bool = false, isSettled: Bool = false) {
        self.message = message
        self.needsOperator = needsOperator
        self.isCoordinating = isCoordinating
        self.isSettled = isSettled
    }
}

/// Decides when to try again after a failure.
package struct ReconcileBackoff: Sendable, Equatable {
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
