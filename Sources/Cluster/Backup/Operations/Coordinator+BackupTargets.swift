// A backup location has one writing cluster, or a restore could choose the data of another (ADR 50).

import Advice
import AgentProtocol
import BackupModel
import Inventory
import Protobuf
import Rules

extension Coordinator {
    /// Refuses new targets whose newest backup belongs to none of this cluster's timelines.
    func checkBackupTargetsAreFree(_ wanted: InventoryDocument, _ view: ClusterView, isDryRun: Bool = false) async throws(OperationError) {
        guard environment.signatures.principal.isOperator else { return }
        let current = view.record?.activeMembership == nil ? [] : view.record?.inventory.inventory.backup?.targets ?? []
        let own =
            (view.record?.endedTimelines ?? []).map(\.clusterId)
            + [0, view.ledger?.timeline.clusterId, view.ledger?.branch?.parent].compactMap(\.self)
        let hosts = wanted.inventory.voters.map(\.name).filter { view.agents[$0] != nil }

        for target in wanted.inventory.backup?.targets ?? [] {
            if current.contains(where: { $0.location == target.location && $0.endpoint == target.endpoint }) { continue }
            // The file may be from a branch that nobody has reviewed, and the request would carry the hosts' credentials.
            if isDryRun, !target.location.isDirectory {
                console.log("a plan does not contact the new target \(target.name), so applying it checks that \(target.url) is free")
                continue
            }
            let request = AgentPB.FindBackupWriterRequest(inventory: wanted.text, target: target.name)
            let results = await hosts.concurrentResults {
                try await agents.call($0, RPC.Agent.findBackupWriter, request, seconds: 20, policy: .probe)
                    as AgentPB.FindBackupWriterResponse
            }
            // The hosts may get the credentials only later. The failure is reported below.
            let writers = results.compactMap { try? $0.get() }
            // A clone's timeline has the original's as its parent.
            if let other = writers.first(where: { !own.contains($0.clusterId) || !["", agents.uid].contains($0.uid) }) {
                throw refusal(of: target, usedBy: other.uid.reported)
            }
            if writers.isEmpty, case .failure(let error)? = results.first {
                console.log("! no host could check that \(target.name) is free, so that is done before the first backup: \(error.text)")
            }
        }
    }

    private func refusal(of target: TargetSettings, usedBy uid: String) -> OperationError {
        let owner = uid == agents.uid ? "another cluster with this name and UID" : "another cluster with this name (\(uid))"
        let refusal = Refusal(
            "BACKUP", "\(target.url) has the backups of \(owner)",
            "Give this cluster its own location, or move those backups away. To continue from their data instead", .restoreBackup("latest"))
        return OperationError(refusal, file: file)
    }
}
