// The result of an operation's gates, for people: what was found, why it matters, and what to do.

package struct GateVerdict: Sendable, Equatable {
    package var gate: Gate
    package var passes: Bool
    package var evidence: String
    /// What to do about it.
    package var next = ""
    /// The gate is only reported, because there is nothing to judge it by.
    package var isOnlyTold = false
}

/// The result of all gates of one operation.
package struct GateReport: Sendable, Equatable {
    package var verdicts: [GateVerdict]
    package var overrides: Overrides
    /// The term when the gates were judged.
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
            [["GATE", "", "SEEN"]]
                + verdicts.map { verdict in
                    let isRefusal = refusals.contains(verdict)
                    return [
                        verdict.gate.rawValue, verdict.isOnlyTold ? "-" : verdict.passes ? "ok" : isRefusal ? "REFUSED" : "overridden",
                        verdict.evidence,
                    ]
                })
    }

    /// The failed gate, the evidence, and what to do.
    package var refusal: String {
        refusals.map { verdict in
            let override =
                verdict.gate.canBeOverridden
                ? "\nOr override it on your own responsibility: --override \(verdict.gate.rawValue) --reason TEXT"
                : "\nThis gate cannot be overridden."
            return "\(verdict.gate.rawValue): \(verdict.evidence).\n\(verdict.next)\(override)"
        }.joined(separator: "\n")
    }
}
