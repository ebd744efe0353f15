import Testing

@testable import Planner

/// The remaining quorum is judged by which members reach each other, not by which answer the operator.
@Suite struct VoterSightTests {
    /// Everybody sees everybody, but for these pairs: the first does not see the second.
    private static func sight(_ members: [UInt64], blind: [(UInt64, UInt64)] = [], silent: Set<UInt64> = []) -> VoterSight {
        var sight = VoterSight()
        for member in members where !silent.contains(member) {
            sight.seen[member] = Set(members.filter { other in other != member && !blind.contains { $0 == (member, other) } })
        }
        return sight
    }

    @Test func `a voter that is cut off counts for nothing, in whichever direction`() {
        #expect(Self.sight([1, 2, 3]).tolerance(of: [1, 2, 3]) == 1)
        #expect(Self.sight([1, 2, 3], blind: [(3, 1), (3, 2)]).tolerance(of: [1, 2, 3]) == 0)
        #expect(Self.sight([1, 2, 3], blind: [(1, 3), (2, 3)]).group(among: [1, 2, 3]) == [1, 2])
        #expect(Self.sight([1, 2, 3], blind: [(1, 3), (2, 3)]).tolerance(of: [1, 3]) == -1, "2 is to be removed: nobody is left")
    }

    @Test func `who does not answer the operator is judged by the others`() {
        #expect(Self.sight([1, 2, 3], silent: [3]).tolerance(of: [1, 2, 3]) == 1)
        #expect(Self.sight([1, 2, 3], silent: [2, 3]).tolerance(of: [1, 2, 3]) == 0, "nobody says that 2 and 3 see each other")
    }

    @Test func `members of every kind tell it alike`() {
        let page = """
            # TYPE etcd_network_active_peers gauge
            etcd_network_active_peers{Local="8e9e05c52164694d",Remote="91bc3c398fb3c146"} 1
            etcd_network_active_peers{Local="8e9e05c52164694d",Remote="fd422379fda50e48"} 0
            """
        #expect(VoterSight.peers(page) == [0x91bc_3c39_8fb3_c146])
    }
}
