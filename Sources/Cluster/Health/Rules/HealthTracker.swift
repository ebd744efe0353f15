// Turns a series of reports into one that does not flap. A change counts once two observations in a row have shown it.

package struct HealthTracker: Sendable {
    package enum Change: Sendable, Equatable {
        /// Also for a finding that has become more serious, or that needs an operator after all.
        case began(Finding)
        case ended(Finding)
        /// The problem goes on, but is now reported with another cause.
        case superseded(Finding)
    }

    private typealias Levels = [Finding.ID: ClusterReport.HealthLevel]

    /// Findings that differ in every observation are accepted after this many.
    private static let unconfirmedMax = 4

    /// The last report whose findings were confirmed.
    package private(set) var report: ClusterReport?
    private var previous: Levels?
    private var unconfirmed = 0
    private var startTimes: [Finding.ID: Int64] = [:]
    /// The findings that were last announced without a remedy, because they were being repaired.
    private var leftToRepair: Set<Finding.ID> = []
    private let inherited: [Finding]

    /// `inherited`: the findings that the agent had reported when it was last stopped.
    package init(inheriting inherited: [Finding] = []) {
        self.inherited = inherited
        for finding in inherited { startTimes[finding.id] = finding.since }
    }

    /// Whether the last observation differs from `report`, and should be repeated soon.
    package var isConfirming: Bool { unconfirmed > 0 }

    /// `now` is in seconds since 1970.
    package mutating func record(_ observed: ClusterReport, now: Int64) -> [Change] {
        let known = report?.findings ?? inherited
        let confirmed = Self.levels(known)
        let current = Self.levels(observed.findings)
        defer { previous = current }
        startTimes = startTimes.filter { current[$0.key] != nil || confirmed[$0.key] != nil }
        for id in current.keys where startTimes[id] == nil { startTimes[id] = now }

        unconfirmed += 1
        guard current == confirmed || current == previous || unconfirmed >= Self.unconfirmedMax else { return [] }
        unconfirmed = 0
        startTimes = startTimes.filter { current[$0.key] != nil }
        var accepted = observed
        accepted.startTimes = startTimes
        report = accepted

        return changes(from: known, to: accepted.findings)
    }

    private mutating func changes(from old: [Finding], to new: [Finding]) -> [Change] {
        let before = Self.levels(old)
        let began = new.filter { finding in
            let isWorse = before[finding.id].map { $0 < finding.level } ?? true
            return isWorse || leftToRepair.contains(finding.id) && !finding.remedies.isEmpty
        }
        let gone = old.filter { finding in !new.contains { $0.id == finding.id } }
        leftToRepair.subtract((gone + began).map(\.id))
        leftToRepair.formUnion(began.filter(\.isLeftToRepair).map(\.id))

        let ended = gone.map { finding in
            let goesOn = began.contains { $0.explains(finding) || $0.id.host == finding.id.host && $0.level >= finding.level }
            return goesOn ? Change.superseded(finding) : .ended(finding)
        }
        return ended + began.map(Change.began)
    }

    private static func levels(_ findings: [Finding]) -> Levels { Levels(findings.map { ($0.id, $0.level) }, uniquingKeysWith: max) }
}
