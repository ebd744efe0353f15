// Compares the clocks of the members' hosts. The backup host's timestamps decide what a restore to a point in time contains, and a host
// cannot judge its own clock: that of a paused virtual machine stands still.

package struct ClockComparison: Sendable {
    /// By host: the bounds, in nanoseconds, of how far its clock is ahead of this host's.
    package typealias Offsets = [String: ClosedRange<Int64>]

    /// In nanoseconds.
    package static let tolerance: Int64 = 2_000_000_000

    private let offsets: Offsets
    private let host: String

    /// `others` are the hosts that have responded.
    package init(of host: String, with others: Offsets) {
        self.host = host
        offsets = others.merging([host: 0...0]) { $1 }
    }

    /// Nil if this host's clock was set back during the request.
    package static func offset(ofSecond second: Int64, requested: BackupTimestamp, received: BackupTimestamp) -> ClosedRange<Int64>? {
        guard requested <= received, (0..<1 << 33).contains(second) else { return nil }
        return second * 1_000_000_000 - received.nanoseconds...(second + 1) * 1_000_000_000 - requested.nanoseconds
    }

    private static func isAhead(_ one: ClosedRange<Int64>, of other: ClosedRange<Int64>) -> Bool {
        one.lowerBound > other.upperBound + tolerance
    }

    /// Whether a majority of the clocks is on one side of this host's. That is never true of all hosts.
    package func isOutvoted(_ host: String) -> Bool {
        guard let own = offsets[host] else { return false }
        let ahead = offsets.values.count { Self.isAhead($0, of: own) }
        let behind = offsets.values.count { Self.isAhead(own, of: $0) }
        return 2 * max(ahead, behind) > offsets.count
    }

    /// False if no other host has responded, or only one that disagrees.
    package var isConclusive: Bool {
        offsets.count > 2 || offsets.contains { $0.key != host && !Self.isAhead($0.value, of: 0...0) && !Self.isAhead(0...0, of: $0.value) }
    }
}
