// After a disaster, finds out which members are still there, which only need to be started, and which has the most data. It is
// computed from what all hosts reported.
//
//     a majority of the voters has its data       nothing is lost; start those that are off
//     fewer have it                               the others are waited for: any of them brings everything back
//                                                 or it goes on with the best data that is left, and something may be lost
//     nobody has any                              only a backup helps

import Primitives

/// One voter's host, as its agent and its member describe it.
package struct Witness: Sendable, Equatable {
    package var name: String
    package var hasAgent: Bool
    /// The member's server runs, even if it cannot serve alone.
    package var isRunning: Bool
    /// Nil when nobody could look, or nothing usable is there.
    package var remains: Remains?
    /// Why there is no data, or why the server does not run; empty when nobody said.
    package var trouble: String

    package init(name: String, hasAgent: Bool = true, isRunning: Bool = false, remains: Remains? = nil, trouble: String = "") {
        self.name = name
        self.hasAgent = hasAgent
        self.isRunning = isRunning
        self.remains = remains
        self.trouble = trouble
    }
}

package struct Survey: Sendable, Equatable {
    package enum Verdict: Sendable, Equatable {
        /// `start`: voters that have everything but do not run.
        case isWhole(start: [String])
        /// This many of the named members would bring everything back.
        case lacks(Int, of: [String])
        case nothingLeft
    }

    package let witnesses: [Witness]
    /// The members with data of this cluster, the best first.
    package let ranked: [Witness]

    /// `witnesses`: all voters. `cluster`: the cluster whose data counts; nil: the one that most of them have.
    package init(_ witnesses: [Witness], cluster: ClusterID? = nil) {
        let wanted = cluster ?? Self.commonCluster(witnesses)
        self.witnesses = witnesses.map { witness in
            guard let remains = witness.remains, remains.cluster != wanted else { return witness }
            var witness = witness
            witness.remains = nil
            witness.trouble = "it has the data of another cluster, \(remains.cluster)"
            return witness
        }
        ranked = self.witnesses.filter { $0.remains != nil }.sorted(by: Self.isBetter)
    }

    package var needed: Int { witnesses.count / 2 + 1 }
    package var best: Witness? { ranked.first }

    /// Voters that have not been heard of, or have lost their data.
    package var away: [Witness] { witnesses.filter { $0.remains == nil && !$0.hasAgent && !$0.isRunning } }
    package var bare: [Witness] { witnesses.filter { $0.remains == nil && $0.hasAgent && !$0.isRunning } }

    package var verdict: Verdict {
        // A member whose data is older than what it promised has no vote. A running member whose data cannot be read counts as
        // present.
        let present = witnesses.filter { $0.remains.map { !$0.isSilent } ?? $0.isRunning }
        if present.count >= needed { return .isWhole(start: present.filter { !$0.isRunning }.map(\.name)) }
        if ranked.isEmpty && present.isEmpty && away.isEmpty { return .nothingLeft }
        return .lacks(needed - present.count, of: away.map(\.name))
    }

    private static func commonCluster(_ witnesses: [Witness]) -> ClusterID? {
        var counts: [ClusterID: Int] = [:]
        for remains in witnesses.compactMap(\.remains) { counts[remains.cluster, default: 0] += 1 }
        return counts.max { ($0.value, $1.key.rawValue) < ($1.value, $0.key.rawValue) }?.key
    }

    /// Damaged stores come last. Otherwise compares by the end of the log, then by who could vote, then by who has less left to do.
    private static func isBetter(_ a: Witness, _ b: Witness) -> Bool {
        guard let first = a.remains, let second = b.remains else { return a.remains != nil }
        if first.isDamaged != second.isDamaged { return !first.isDamaged }
        if first.end != second.end { return first.end > second.end }
        if first.isSilent != second.isSilent { return !first.isSilent }
        if first.applied != second.applied { return first.applied > second.applied }
        return a.name < b.name
    }
}
