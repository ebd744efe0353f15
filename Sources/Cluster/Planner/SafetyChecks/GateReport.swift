// The results of an operation's safety checks, with the evidence and the remedy for each.

package struct GateVerdict: Sendable, Equatable {
    package var gate: Gate
    package var passes: Bool
    package var evidence: String
    /// What to do about it.
    package var next = ""
    /// The check is informational, because there was nothing to evaluate.
    package var isOnlyTold = false
}

/// The result of all checks of one operation.
package struct GateReport: Sendable, Equatable {
    package var verdicts: [GateVerdict]
    package var overrides: Overrides
    /// The Raft term when the checks were evaluated.
    package var term: UInt64 = 0

    package init(verdicts: [GateVerdict], overrides: Overrides, term: UInt64 = 0) {
        self.verdicts = verdicts
        self.overrides = overrides
        self.term = term
    }

    package var refusals: [GateVerdict] {
        verdicts.filter { !$0.passes && !(overrides.gates.contains($0.gate.rawValue) && $0.gate.canBeOverridden) }
    }

    /// The lines shown below the plan.
    package var text: String {
        guard !verdicts.isEmpty else { return "" }
        return Columns.text(
            [["CHECK", "", "DETAILS"]]
                + verdicts.map { verdict in
                    let isRefusal = refusals.contains(verdict)
                    return [
                        verdict.gate.rawValue, verdict.isOnlyTold ? "-" : verdict.passes ? "ok" : isRefusal ? "REFUSED" : "overridden",
                        verdict.evidence,
                    ]
                })
    }

    /// The failed check, the evidence, and what to do.
    package var refusal: String {
        refusals.map { verdict in
            let override =
                verdict.gate.canBeOverridden
                ? "\nTo override this check at your own risk: --override \(verdict.gate.rawValue) --reason TEXT"
                : "\nThis check cannot be overridden."
            return "\(verdict.gate.rawValue): \(verdict.evidence).\n\(verdict.next)\(override)"
        }.joined(separator: "\n")
    }
}
