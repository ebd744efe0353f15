// Finds out what data the hosts of a cluster still have, and sends a backup to one of them.

import AgentAPI
import Inventory
import Linux
import Planner
import Primitives
import Protobuf
import Recovery

package struct RecoveryProbe: FleetComponent {
    package let fleet: Fleet

    /// The remaining data of the member on a host, judged by its files.
    package func offlineState(_ host: String) async -> Result<OfflineMemberState, OperationError> {
        do throws(OperationError) {
            // The agent has to read the whole log, which may be long.
            guard let state = OfflineMemberState(try await fleet.query(OfflineStateRequest(), of: host, seconds: 300)) else {
                return .failure(OperationError(text: "cannot decode the agent's response; it may run a different version"))
            }
            return .success(state)
        } catch { return .failure(error) }
    }

    /// Surveys all hosts that had a voter.
    package func assess(_ view: Observation) async -> RecoveryAssessment {
        let members = view.ledger?.members.filter(\.wasStarted).map(\.name) ?? inventory.voters.map(\.name)
        let reports = await members.concurrentMap { [self] name -> VoterRecoveryState in
            let agent = view.agents[name]
            let unit = agent?.unit
            var voter = VoterRecoveryState(
                name: name, hasAgent: agent != nil, isRunning: (unit?.mainProcess ?? 0) > 0 || view.members[name]?.facts != nil)
            guard let agent else { return voter }
            if agent.hasData {
                switch await offlineState(name) {
                case .success(let state): voter.offlineState = state
                case .failure(let error): voter.problem = error.text.replacing("agent on \(name): ", with: "")
                }
            } else {
                // A server that runs without its files has no data either.
                voter.isRunning = false
                voter.problem = "data directory is missing"
            }
            if let unit, !voter.isRunning, voter.problem.isEmpty {
                voter.problem = "the server is \(unit.isMasked ? "masked" : unit.summary)\(unit.lastLogSuffix)"
            }
            return voter
        }
        return RecoveryAssessment(reports, cluster: view.ledger.flatMap { UInt64($0.clusterID, radix: 16) }.map { ClusterID($0) })
    }

    /// Sends the backup in pieces, continuing where an earlier attempt stopped.
    func uploadBackup(_ newCluster: ClusterRebuildSpec, _ lock: LockToken) async throws(OperationError) {
        guard let backup = newCluster.backup else { return }
        let host = newCluster.host
        guard var offset = try await fleet.execute(ReceiveBackupCommand(newCluster), lock, on: host).facts.uint64 else {
            throw OperationError(text: "\(host) did not report how much of \(backup.path) it has received")
        }
        guard offset < backup.bytes else { return }
        let file = try FileChunkReader(backup.path)
        // One round for each piece, and more for pieces that were lost.
        var rounds = 4 * (backup.bytes / UInt64(FileChunkReader.chunkBytes) + 2)
        while offset < backup.bytes {
            guard rounds > 0 else { throw OperationError(text: "the upload of \(backup.path) to \(host) is not making progress") }
            rounds -= 1
            let chunk = AgentPB.UploadReleaseRequest(
                header: lock.header(cluster, "upload"), sha256: backup.sha256, offset: offset, data: try file.read(at: offset))
            let response: AgentPB.UploadReleaseResponse = try await agents.call(host, RPC.Agent.uploadRelease, chunk, seconds: 30)
            offset = response.received
            try fleet.checkInterruption(before: "completing the upload of \(backup.path) to \(host)")
        }
    }
}
