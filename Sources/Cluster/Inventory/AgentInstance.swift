// Clusters that share hosts have one agent each. The instance number gives each agent its own unit, ports and files (ADR 42).

package struct AgentInstance: Sendable, Hashable {
    package let number: Int

    package static let numbers: ClosedRange<Int64> = 0...9
    package static let all = numbers.compactMap(AgentInstance.init(number:))
    package static let first = all[0]

    package init?(number: Int64) {
        guard Self.numbers.contains(number) else { return nil }
        self.number = Int(number)
    }

    /// The port that this instance uses in place of one of the first.
    package func port(_ base: Int) -> Int { base + 100 * number }
    package var agentPort: Int { port(2378) }
    package var metricsPort: Int { port(2377) }
    package var statusPagePort: Int { port(2374) }

    /// Without `.service`.
    package var unit: String { number == 0 ? "covey-agent" : "covey-agent@\(number)" }
    /// For the names of files. The dot keeps them apart from those that are named after clusters.
    package var suffix: String { number == 0 ? "" : ".\(number)" }
    /// For `covey agent`. The first instance needs none, so that it works with hosts of earlier releases.
    package var arguments: [String] { number == 0 ? [] : ["--instance=\(number)"] }
}
