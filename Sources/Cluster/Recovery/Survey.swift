// Assesses a cluster after a disaster from the hosts' reports: which members survive, which only need to be started, and which has the most
// recent data.
//
//     a majority of voters have their data    no data loss; start the stopped ones
//     only a minority have it                 wait for the others to come back (no data loss),
//                                             or recover from the best surviving data (possible data loss)
//     no voter has data                       restore a backup

import Primitives

/// One voter's state, as its agent and its member report it.
package struct Witness: Sendable, Equatable {
    package var name: String
    package var hasAgent: Bool
    /// The member's server runs, even if it cannot serve alone.
    package var isRunning: Bool
    /// Nil if the data could not be inspected or is unusable.
    package var remains: Remains?
    /// Why there is no data, or why the server is not running; empty if unknown.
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
        /// A majority has its data. `start`: voters that have their data but are not running.
        case isWhole(start: [String])
        /// Quorum can be restored without data loss if this many of the named members come back.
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

    /// Voters that are unreachable. `bare` lists those that are reachable but have lost their data.
    package var away: [Witness] { witnesses.filter { $0.remains == nil && !$0.hasAgent && !$0.isRunning } }
    package var bare: [Witness] { witnesses.filter { $0.remains == nil && $0.hasAgent && !$0.isRunning } }

    package var verdict: Verdict {
        // A fenced member cannot vote. A running member whose data cannot be inspected counts as present.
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

    /// Damaged stores rank last. Otherwise ranks by the end of the log, then unfenced before fenced, then by applied index.
    private static func isBetter(_ a: Witness, _ b: Witness) -> Bool {
        guard let first = a.remains, let second = b.remains else { return a.remains != nil }
        if first.isDamaged != second.isDamaged { return !first.isDamaged }
        if first.end != second.end { return first.end > second.end }
        if first.isSilent != second.isSilent { return !first.isSilent }
        if first.applied != second.applied { return first.applied > second.applied }
        return a.name < b.name
    }
}
