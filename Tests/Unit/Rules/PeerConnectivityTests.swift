import Testing

@testable import Rules

/// Failure tolerance depends on which members reach each other, not on which respond to the operator.
@Suite struct PeerConnectivityTests {
    /// A full mesh, except for the `blind` pairs, in which the first member is not connected to the second.
    private static func connectivity(_ members: [UInt64], blind: [(UInt64, UInt64)] = [], unreachable: Set<UInt64> = []) -> PeerConnectivity
    {
        var result = PeerConnectivity()
        for member in members where !unreachable.contains(member) {
            result.seen[member] = Set(members.filter { other in other != member && !blind.contains { $0 == (member, other) } })
        }
        return result
    }

    @Test func `a partitioned voter does not count, in either direction`() {
        #expect(Self.connectivity([1, 2, 3]).tolerance(of: [1, 2, 3]) == 1)
        #expect(Self.connectivity([1, 2, 3], blind: [(3, 1), (3, 2)]).tolerance(of: [1, 2, 3]) == 0)
        #expect(Self.connectivity([1, 2, 3], blind: [(1, 3), (2, 3)]).group(among: [1, 2, 3]) == [1, 2])
        #expect(
            Self.connectivity([1, 2, 3], blind: [(1, 3), (2, 3)]).tolerance(of: [1, 3]) == -1, "2 is to be removed: no quorum remains")
    }

    @Test func `an unreachable member is assessed from its peers' reports`() {
        #expect(Self.connectivity([1, 2, 3], unreachable: [3]).tolerance(of: [1, 2, 3]) == 1)
        #expect(Self.connectivity([1, 2, 3], unreachable: [2, 3]).tolerance(of: [1, 2, 3]) == 0, "the link between 2 and 3 is unknown")
    }

    @Test func `active peers are parsed from etcd's metric`() {
        let page = """
            # TYPE etcd_network_active_peers gauge
            etcd_network_active_peers{Local="8e9e05c52164694d",Remote="91bc3c398fb3c146"} 1
            etcd_network_active_peers{Local="8e9e05c52164694d",Remote="fd422379fda50e48"} 0
            """
        #expect(PeerConnectivity.peers(page) == [0x91bc_3c39_8fb3_c146])
    }
}
