// Reports whose data is on this host, from the head of its write-ahead log and from its label. `MemberGuard` draws the conclusions.

import AgentProtocol
import Formats
import IO
import Inventory
import Linux
import Rules

package struct MemberData {
    private let machine: Machine

    package init(_ machine: Machine) { self.machine = machine }

    /// The label is beside the data if that directory is Covey's.
    func labelFile(_ inventory: Inventory?) -> String {
        machine.paths.hasDefaultData(inventory)
            ? machine.paths.data(inventory) + ".identity.json" : machine.paths.records + "/identity.json"
    }

    /// `fallback` locates the data if the host has no inventory of its own.
    package func read(fallback: Inventory? = nil) -> AgentPB.MemberData {
        do {
            let inventory = try machine.renderedInventory ?? machine.record()?.target.inventory ?? fallback
            // Another cluster's data must never be taken for a leftover, and quarantined.
            if let inventory, machine.renderedInventory == nil,
                let conflict = try OtherClusters(than: machine.paths.agent, on: machine.disk).conflict(directoriesOf: inventory)
            {
                return AgentPB.MemberData(state: .unknown, reason: conflict)
            }
            if let problem = try DataMounts(machine).problem(inventory) { return AgentPB.MemberData(state: .unknown, reason: problem) }
            let directory = machine.paths.data(inventory)
            #if PLANTED_DEFECTS
                if PlantedDefect.unreadableIsAbsent.isPlanted, !machine.disk.isAccessible(directory) {
                    return AgentPB.MemberData(state: .absent)
                }
            #endif
            guard try machine.disk.namesIfExists(in: directory).contains("member") else { return AgentPB.MemberData(state: .absent) }
            let owner = try WALMemberIdentity(log: machine.paths.separateLog(inventory) ?? directory + "/member/wal", on: machine.disk)
            return AgentPB.MemberData(
                state: .present, token: try MemberIdentityFile.token(labelFile(inventory), on: machine.disk) ?? "",
                clusterId: owner?.cluster.rawValue ?? 0,
                memberId: owner?.member.rawValue ?? 0)
        } catch { return AgentPB.MemberData(state: .unknown, reason: "\(error)") }
    }

    func label(token: String) throws(AgentError) {
        let path = labelFile(machine.inventory)
        try machine.perform {
            try machine.disk.makeDirectories(FileSystem.parent(of: path), mode: 0o755)
            try MemberIdentityFile.write(path, machine.cluster, machine.name, token: token, on: machine.disk)
        }
    }

    /// Why the data is not known to be that of this host's member. Nil if it is, or if there is no member or no data.
    func ownershipProblem(_ record: ClusterRecord) -> String? {
        guard let membership = record.activeMembership, let member = membership.member(named: machine.name) else { return nil }
        let data = read()
        if data.state == .unknown { return "it is unknown whose data is on \(machine.name): \(data.reason)" }
        guard data.state == .present, data.memberId != 0, record.owner(of: data, on: machine.name) != .currentMember else { return nil }
        let other = membership.members.first { $0.memberID == data.memberId }.map { " (\($0.name), \($0.peerURL))" } ?? ""
        return "the data on \(machine.name) belongs to member \(hex16(data.memberId)) of cluster \(hex16(data.clusterId))\(other); "
            + "\(machine.name) is member \(member.id) of cluster \(membership.clusterID). Move each member's data back to its own host, "
            + "unless the data of \(machine.name) is lost"
    }
}
