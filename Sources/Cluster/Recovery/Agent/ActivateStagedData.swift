// Moves the staged data of the new timeline into place, after the old data has been quarantined. This cannot be undone automatically.

import AgentProtocol
import Host
import Linux
import Protobuf
import RecoveryModel
import Rules

struct ActivateStagedDataStep: SynchronousStep {
    static let method = RPC.Agent.activateStagedData
    static func name(_ request: AgentPB.RebuildRequest) -> String { "activate-staged-data" }

    private let request: AuthorizedRequest<AgentPB.RebuildRequest>
    let host: ManagedHost
    private var newCluster: ClusterRebuildSpec { request.newCluster }

    init(_ request: AuthorizedRequest<AgentPB.RebuildRequest>, _ host: ManagedHost) {
        (self.request, self.host) = (request, host)
    }

    func alreadyDone() throws(AgentError) -> String? {
        try host.memberGuard.checkMayActivate(token: newCluster.token, request.step)
        let places = try MemberDataPaths(machine)
        return try machine.perform { try places.isActivated(newCluster) } ? "\(newCluster.identity)" : nil
    }

    func act() throws(AgentError) -> String {
        let places = try MemberDataPaths(machine)
        try machine.requireServerStopped()
        if try !machine.perform({ try places.isPartlyActivated(newCluster) }) {
            guard try machine.perform({ try places.isStaged(newCluster) }) else {
                throw AgentError(.refused, "\(machine.name) has no staged data for \(newCluster.identity)")
            }
            guard try !machine.exists(places.member) else {
                throw AgentError(.refused, "the old data on \(machine.name) has not been quarantined yet")
            }
            try Quarantine(machine).moveOrphanedLog()
            try machine.move(places.stagedMember, to: places.member)
            machine.crashPoint("activate-staged-data/half")
        }
        if let waiting = places.stagedLog { try machine.move(waiting, to: places.log) }
        bestEffort { try machine.disk.removeEmptyDirectory(places.staging) }
        if let backup = newCluster.backup { bestEffort { try machine.disk.remove(places.received(backup.sha256)) } }
        return "\(newCluster.identity)"
    }

    func verify() throws(AgentError) {
        guard try alreadyDone() != nil else {
            throw AgentError(.failed, "\(machine.name): the activated data does not belong to \(newCluster.identity)")
        }
    }
}
