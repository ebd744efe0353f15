// Asks the members how well they reach each other, before and after steps that cannot be undone.

import AgentAPI
import Formats
import Inventory
import Planner
import Protobuf

package struct QuorumProbe: FleetComponent {
    package let fleet: Fleet

    /// `views`: the answers of the members, which also contain their ids.
    package func peerConnectivity(_ views: [String: MemberView]) async -> PeerConnectivity {
        let reachable = inventory.hosts.compactMap { host in views[host.name]?.facts.map { (host, $0.memberID) } }
        return await withTaskGroup(of: (UInt64, Set<UInt64>?).self) { [memberHTTP] group in
            for (host, id) in reachable {
                group.addTask {
                    guard case .success(let page) = await memberHTTP.send(host.address, host.clientPort, "/metrics"), page.status == 200
                    else { return (id, nil) }
                    return (id, PeerConnectivity.peers(String(decoding: page.body, as: UTF8.self)))
                }
            }
            var connectivity = PeerConnectivity()
            for await (id, peers) in group { connectivity.seen[id] = peers }
            return connectivity
        }
    }

    /// Called right before a step that cannot be undone. The remaining members must tolerate as many failures as the plan says,
    /// judged by how they reach each other now. New connections are given a moment.
    package func check(
        before step: String, leaving voters: [Member], tolerance wanted: Int, isChanged: Bool
    ) async throws(OperationError) {
        let ids = voters.map(\.id)
        var connectivity = PeerConnectivity()
        for attempt in 0..<Self.attemptsMax {
            if attempt > 0 { try await fleet.sleep(.milliseconds(500), before: step) }
            connectivity = await self.peerConnectivity(await fleet.members(inventory.hosts))
            if connectivity.tolerance(of: ids) >= wanted { return }
        }
        let group = connectivity.group(among: ids)
        let cut = voters.filter { !group.contains($0.id) }.map { $0.name.isEmpty ? hex16($0.id) : $0.name }.sorted()
        let can = connectivity.tolerance(of: ids)
        throw OperationError(
            code: isChanged ? 4 : 3,
            text: "QUORUM: refusing to \(step). \(cut.joined(separator: ", ")) and the other voters cannot reach each other, so "
                + "the remaining voters "
                + (can < 0 ? "would have no quorum" : "could tolerate \(can) failures instead of \(wanted)")
                + ".\nCheck the network between their peer ports: covey certs verify")
    }

    /// After a step: the number of voters, and the failures they tolerate according to each other.
    package func quorumSummary(_ step: ChangePlan.Step) async -> String {
        let views = await fleet.members(inventory.hosts)
        for host in inventory.hosts where views[host.name]?.isHealthy == true {
            guard let voters = await fleet.safetyFacts.memberList(host)?.filter({ !$0.isLearner }) else { continue }
            let tolerance = await peerConnectivity(views).tolerance(of: voters.map(\.id))
            return "voters \(voters.count), " + (tolerance < 0 ? "NO QUORUM among the connected voters" : "can lose \(tolerance)")
        }
        return "no member reported the membership; expected from the plan: voters \(step.votersAfter), can lose \(step.toleranceAfter)"
    }

    private static let attemptsMax = 20
}
