// Connectivity between members, as opposed to from the operator. A voter that is partitioned from its peers still responds to the
// operator, but does not count towards the quorum.
//
//     h1 <-> h2      h3 responds to the operator but reaches no peer. All three look healthy, yet the cluster
//        h3          loses quorum if h1 or h2 fails.

package struct PeerConnectivity: Sendable, Equatable {
    /// For each member that responded, the peers it is connected to. Members that did not respond are assessed from the others' reports.
    package var seen: [UInt64: Set<UInt64>] = [:]

    package init(seen: [UInt64: Set<UInt64>] = [:]) {
        self.seen = seen
    }

    package func areLinked(_ a: UInt64, _ b: UInt64) -> Bool {
        guard seen[a] != nil || seen[b] != nil else { return false }
        return seen[a]?.contains(b) != false && seen[b]?.contains(a) != false
    }

    /// The largest group of these voters that all see each other; the first one when several are equally large.
    package func group(among voters: [UInt64]) -> [UInt64] {
        var best: [UInt64] = []
        func grow(_ group: [UInt64], _ rest: ArraySlice<UInt64>) {
            if group.count > best.count { best = group }
            // Trying every combination is fine, because clusters have only a handful of members.
            guard group.count + rest.count > best.count, let next = rest.first else { return }
            if group.allSatisfy({ areLinked($0, next) }) { grow(group + [next], rest.dropFirst()) }
            grow(group, rest.dropFirst())
        }
        grow([], voters.sorted().prefix(Self.votersMax))
        return best
    }

    /// How many of these voters may fail and still leave a majority whose members reach each other. Negative when there is no such
    /// majority now.
    package func tolerance(of voters: [UInt64]) -> Int { group(among: voters).count - (voters.count / 2 + 1) }

    private static let votersMax = 15

    /// Reads the connections from a member's /metrics, which every etcd has: `etcd_network_active_peers{Local="8e9e",Remote="91bc"}
    /// 1`.
    package static func peers(_ page: String) -> Set<UInt64> {
        var found: Set<UInt64> = []
        for line in page.split(separator: "\n") where line.hasPrefix("etcd_network_active_peers{") {
            let parts = line.split(separator: "\"")
            guard parts.count == 5, let peer = UInt64(parts[3], radix: 16), let value = parts[4].split(separator: " ").last,
                let count = Double(value), count > 0
            else { continue }
            found.insert(peer)
        }
        return found
    }
}

/// An etcd member that has joined counts its first leader as connected until it restarts, even after that peer's death. Only a leader can
/// correct that, because it hears from every live peer.
package struct SilentPeers: Sendable {
    package static let metric = "etcd_network_peer_received_bytes_total{"
    private static let silenceMax = Duration.seconds(10)

    private var term: UInt64 = 0
    private var received: [UInt64: (bytes: Substring, since: Duration)] = [:]

    package init() {}

    /// Takes a leader's lines of `metric`, and returns the peers that have sent nothing for a while.
    package mutating func record(_ lines: [String], term: UInt64, at now: Duration) -> Set<UInt64> {
        let before = term == self.term ? received : [:]
        self.term = term
        received = [:]
        for line in lines {
            let parts = line.split(separator: "\"")
            guard parts.count == 3, let peer = UInt64(parts[1], radix: 16) else { continue }
            received[peer] = before[peer]?.bytes == parts[2] ? before[peer] : (parts[2], now)
        }
        return Set(received.filter { now - $0.value.since > Self.silenceMax }.keys)
    }
}
