// Delivers a program to the hosts and switches members to it. All hosts have the program before the first member is touched. A
// member is switched right before its restart, and must then prove itself (`Restarts+Canary`).

import AgentAPI
import Inventory
import Linux
import Protobuf

package struct ProgramDelivery: FleetPart {
    package let fleet: Fleet

    private static let pieceBytes = 1 << 20

    /// Installs the program on each host and returns the version slots: from the inventory's program, or from the host's own
    /// package. Does nothing for an installed upstream program.
    @discardableResult
    package func stage(_ held: Held, _ hosts: [String]) async throws(FleetFailure) -> [String: String] {
        guard inventory.installedProgram == nil else { return [:] }
        let artifact = try OperatorArtifact(inventory)
        if let artifact, artifact.signature.isEmpty {
            events.tell("! \(artifact.manifest.slot) is not signed; the inventory allows this")
        }
        let slots = Gathered()
        do throws(FleetFailure) {
            try await agents.all(hosts) { [self] host throws(FleetFailure) in
                if let artifact {
                    slots.add(host, try await send(held, artifact, host))
                } else {
                    slots.add(host, try await install(held, host, ""))
                }
            }
        } catch {
            // Code 3 means that a host has refused the program, as opposed to a failure on the way.
            guard error.code == 3 else { throw error }
            throw FleetFailure(code: 3, text: "\(error.text)\nNothing was changed.")
        }
        return slots.all
    }

    private func install(_ held: Held, _ host: String, _ sha256: String) async throws(FleetFailure) -> String {
        let answer: AgentPB.InstallSlotResponse = try await agents.call(
            host, RPC.Agent.installSlot,
            AgentPB.InstallSlotRequest(header: held.header(cluster, "slot"), sha256: sha256), seconds: 30)
        return answer.slot
    }

    private func send(_ held: Held, _ artifact: OperatorArtifact, _ host: String) async throws(FleetFailure) -> String {
        let sha256 = artifact.manifest.sha256
        let offer: AgentPB.OfferArtifactResponse = try await agents.call(
            host, RPC.Agent.offerArtifact,
            AgentPB.OfferArtifactRequest(
                header: held.header(cluster, "offer"), manifest: artifact.text, signature: artifact.signature))
        if !offer.slot.isEmpty { return try await install(held, host, sha256) }
        var offset = offer.received
        // One round for each piece, and more for pieces that were lost.
        var rounds = 4 * (artifact.manifest.size / UInt64(Self.pieceBytes) + 2)
        while offset < artifact.manifest.size {
            guard rounds > 0 else { throw FleetFailure(text: "the upload of \(artifact.manifest.slot) to \(host) is not making progress") }
            rounds -= 1
            let answer: AgentPB.UploadArtifactResponse = try await agents.call(
                host, RPC.Agent.uploadArtifact,
                AgentPB.UploadArtifactRequest(
                    header: held.header(cluster, "upload"), sha256: sha256, offset: offset,
                    data: try artifact.read(at: offset, Self.pieceBytes)), seconds: 30)
            offset = answer.received
        }
        return try await install(held, host, sha256)
    }

    /// The member runs the program in this slot from its next start on. `slot`: nil for an installed upstream program.
    package func activate(_ held: Held, _ host: String, _ slot: String?) async throws(FleetFailure) {
        let _: AgentPB.StepResponse = try await agents.call(
            host, RPC.Agent.activateSlot,
            AgentPB.ActivateSlotRequest(header: held.header(cluster, "activate"), slot: slot ?? ""))
    }

    /// For members that have never been started.
    package func stageAndActivate(_ held: Held, _ hosts: [String]) async throws(FleetFailure) {
        let slots = try await stage(held, hosts)
        try await agents.all(hosts) { [self] host throws(FleetFailure) in try await activate(held, host, slots[host]) }
    }
}

/// Collects the results of parallel tasks, by host.
private final class Gathered: Sendable {
    private let found = Mutex<[String: String]>([:])

    func add(_ host: String, _ value: String) { found.withLock { $0[host] = value } }
    var all: [String: String] { found.withLock { $0 } }
}
