// The results of an operation's safety checks, with the evidence and the remedy for each.

package struct SafetyCheckResult: Sendable, Equatable {
    package var check: SafetyCheck
    package var passes: Bool
    package var evidence: String
    /// The remedy for a failed check.
    package var next = ""
    /// The check is informational, because there was nothing to evaluate.
    package var isInformational = false
}

/// The result of all checks of one operation.
package struct SafetyCheckReport: Sendable, Equatable {
    package var verdicts: [SafetyCheckResult]
    package var overrides: SafetyCheckOverrides
    /// The Raft term when the checks were evaluated.
    package var term: UInt64 = 0

    package init(verdicts: [SafetyCheckResult], overrides: SafetyCheckOverrides, term: UInt64 = 0) {
        self.verdicts = verdicts
        self.overrides = overrides
        self.term = term
    }

    package var refusals: [SafetyCheckResult] {
        verdicts.filter { !$0.passes && !(overrides.checks.contains($0.check.rawValue) && $0.check.canBeOverridden) }
    }

    /// The lines shown below the plan.
    package var text: String {
        guard !verdicts.isEmpty else { return "" }
        return TextTable.text(
            [["CHECK", "", "DETAILS"]]
                + verdicts.map { verdict in
                    let isRefusal = refusals.contains(verdict)
                    return [
                        verdict.check.rawValue,
                        verdict.isInformational ? "-" : verdict.passes ? "ok" : isRefusal ? "REFUSED" : "overridden",
                        verdict.evidence,
                    ]
                })
    }

    /// The failed check, the evidence, and what to do.
    package var refusal: String {
        refusals.map { verdict in
            let override =
                verdict.check.canBeOverridden
                ? "\nTo override this check at your own risk: --override \(verdict.check.rawValue) --reason TEXT"
                : "\nThis check cannot be overridden."
            return "\(verdict.check.rawValue): \(verdict.evidence).\n\(verdict.next)\(override)"
        }.joined(separator: "\n")
    }
}
