// Finds out what data the hosts of a cluster still have, and sends a backup to one of them.

import AgentAPI
import Inventory
import Linux
import Planner
import Primitives
import Protobuf
import Recovery

package struct RescueSight: FleetPart {
    package let fleet: Fleet

    /// The remaining data of the member on a host, judged by its files.
    package func remains(_ host: String) async -> Result<Remains, FleetFailure> {
        do throws(FleetFailure) {
            // The agent has to read the whole log, which may be long.
            guard let remains = Remains(try await fleet.ask(MemberRemains(), of: host, seconds: 300)) else {
                return .failure(FleetFailure(text: "cannot decode the agent's response; it may run a different version"))
            }
            return .success(remains)
        } catch { return .failure(error) }
    }

    /// Surveys all hosts that had a voter.
    package func survey(_ view: View) async -> Survey {
        let members = view.ledger?.members.filter(\.wasStarted).map(\.name) ?? inventory.voters.map(\.name)
        let witnesses = await members.sideBySide { [self] name -> Witness in
            let agent = view.agents[name]
            let unit = agent?.unit
            var witness = Witness(
                name: name, hasAgent: agent != nil, isRunning: (unit?.mainProcess ?? 0) > 0 || view.members[name]?.facts != nil)
            guard let agent else { return witness }
            if agent.hasData {
                switch await remains(name) {
                case .success(let remains): witness.remains = remains
                case .failure(let error): witness.trouble = error.text.replacing("agent on \(name): ", with: "")
                }
            } else {
                // A server that runs without its files has no data either.
                witness.isRunning = false
                witness.trouble = "data directory is missing"
            }
            if let unit, !witness.isRunning, witness.trouble.isEmpty {
                witness.trouble = "the server is \(unit.isMasked ? "masked" : unit.words)\(unit.said)"
            }
            return witness
        }
        return Survey(witnesses, cluster: view.ledger.flatMap { UInt64($0.clusterID, radix: 16) }.map { ClusterID($0) })
    }

    /// Sends the backup in pieces, continuing where an earlier attempt stopped.
    func send(_ founding: FoundingOrder, _ held: Held) async throws(FleetFailure) {
        guard let backup = founding.backup else { return }
        let host = founding.host
        guard var offset = try await fleet.order(ReceiveBackup(founding), held, on: host).facts.uint64 else {
            throw FleetFailure(text: "\(host) did not report how much of \(backup.path) it has received")
        }
        guard offset < backup.bytes else { return }
        let file = try FilePieces(backup.path)
        // One round for each piece, and more for pieces that were lost.
        var rounds = 4 * (backup.bytes / UInt64(FilePieces.pieceBytes) + 2)
        while offset < backup.bytes {
            guard rounds > 0 else { throw FleetFailure(text: "the upload of \(backup.path) to \(host) is not making progress") }
            rounds -= 1
            let piece = AgentPB.UploadArtifactRequest(
                header: held.header(cluster, "upload"), sha256: backup.sha256, offset: offset, data: try file.read(at: offset))
            let answer: AgentPB.UploadArtifactResponse = try await agents.call(host, RPC.Agent.uploadArtifact, piece, seconds: 30)
            offset = answer.received
            try fleet.goOn(before: "completing the upload of \(backup.path) to \(host)")
        }
    }
}
