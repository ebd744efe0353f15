// Asks the user which members without data should be rebuilt.

import CLI
import Linux
import Operations
import Planner

extension FleetCommand {
    /// The members without data that may be rebuilt, because the user named them in --rebuild or agreed when asked.
    func confirmedRebuilds(_ desired: ChangePlan.DesiredState, _ seen: [String: ChangePlan.ObservedState]) -> [String: String] {
        let lost = ChangePlan.membersWithoutData(desired, seen)
        let named = values.option("rebuild") == nil ? [] : values.list("rebuild")
        var agreed = lost.filter { named.contains($0.name) }
        if agreed.isEmpty, let first = lost.first, StandardStreams.isTerminal(0), values.option("rebuild") != nil {
            let finding = "\(first.name) was member \(first.id) but has no data: the host was reinstalled, or its disk was replaced.\n"
            if values.bool("dry-run") {
                TerminalOutput.error(finding + "The following plan assumes that you agree to resync it from the other members.\n")
                agreed = [first]
            } else {
                TerminalOutput.error(
                    finding + "Resync it from the other members? Until it has caught up, the cluster has one voter fewer. [y/N] ")
                // This blocks on purpose: nothing else may happen before there is an answer.
                if ["y", "yes"].contains(readLine()?.lowercased()) { agreed = [first] }
            }
        }
        return Dictionary(agreed.map { ($0.name, $0.id) }, uniquingKeysWith: { first, _ in first })
    }
}
