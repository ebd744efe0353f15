// Delivers a program to the hosts and switches members to it. All hosts have the program before the first member is touched. A
// member is switched right before its restart, and must then prove itself (`MemberRestarter+Canary`).

import AgentAPI
import Inventory
import Linux
import Protobuf

package struct ReleaseDistribution: FleetComponent {
    package let fleet: Fleet

    private static let chunkBytes = 1 << 20

    /// Installs the program on each host and returns the version slots: from the inventory's program, or from the host's own
    /// package. Does nothing for an installed upstream program.
    @discardableResult
    package func stage(_ lock: LockToken, _ hosts: [String]) async throws(OperationError) -> [String: String] {
        guard inventory.installedBinary == nil else { return [:] }
        let artifact = try ReleaseArtifact(inventory)
        if let artifact, artifact.signature.isEmpty {
            events.log("! \(artifact.manifest.directoryName) is not signed; the inventory allows this")
        }
        let releases = PerHostResults()
        do throws(OperationError) {
            try await agents.runOnAll(hosts) { [self] host throws(OperationError) in
                if let artifact {
                    releases.add(host, try await send(lock, artifact, host))
                } else {
                    releases.add(host, try await install(lock, host, ""))
                }
            }
        } catch {
            // Code 3 means that a host has refused the program, as opposed to a failure on the way.
            guard error.code == 3 else { throw error }
            throw OperationError(code: 3, text: "\(error.text)\nNothing was changed.")
        }
        return releases.all
    }

    private func install(_ lock: LockToken, _ host: String, _ sha256: String) async throws(OperationError) -> String {
        let response: AgentPB.InstallReleaseResponse = try await agents.call(
            host, RPC.Agent.installRelease,
            AgentPB.InstallReleaseRequest(header: lock.header(cluster, "install"), sha256: sha256), seconds: 30)
        return response.release
    }

    private func send(_ lock: LockToken, _ artifact: ReleaseArtifact, _ host: String) async throws(OperationError) -> String {
        let sha256 = artifact.manifest.sha256
        let offer: AgentPB.PrepareUploadResponse = try await agents.call(
            host, RPC.Agent.prepareUpload,
            AgentPB.PrepareUploadRequest(
                header: lock.header(cluster, "offer"), manifest: artifact.text, signature: artifact.signature))
        if !offer.release.isEmpty { return try await install(lock, host, sha256) }
        var offset = offer.received
        // One round for each piece, and more for pieces that were lost.
        var rounds = 4 * (artifact.manifest.size / UInt64(Self.chunkBytes) + 2)
        while offset < artifact.manifest.size {
            guard rounds > 0 else {
                throw OperationError(text: "the upload of \(artifact.manifest.directoryName) to \(host) is not making progress")
            }
            rounds -= 1
            let response: AgentPB.UploadReleaseResponse = try await agents.call(
                host, RPC.Agent.uploadRelease,
                AgentPB.UploadReleaseRequest(
                    header: lock.header(cluster, "upload"), sha256: sha256, offset: offset,
                    data: try artifact.read(at: offset, Self.chunkBytes)), seconds: 30)
            offset = response.received
        }
        return try await install(lock, host, sha256)
    }

    /// The member runs the program in this slot from its next start on. `release`: nil for an installed upstream program.
    package func activate(_ lock: LockToken, _ host: String, _ release: String?) async throws(OperationError) {
        let _: AgentPB.StepResponse = try await agents.call(
            host, RPC.Agent.activateRelease,
            AgentPB.ActivateReleaseRequest(header: lock.header(cluster, "activate"), release: release ?? ""))
    }

    /// For members that have never been started.
    package func stageAndActivate(_ lock: LockToken, _ hosts: [String]) async throws(OperationError) {
        let releases = try await stage(lock, hosts)
        try await agents.runOnAll(hosts) { [self] host throws(OperationError) in try await activate(lock, host, releases[host]) }
    }
}

/// Collects the results of parallel tasks, by host.
private final class PerHostResults: Sendable {
    private let found = Mutex<[String: String]>([:])

    func add(_ host: String, _ value: String) { found.withLock { $0[host] = value } }
    var all: [String: String] { found.withLock { $0 } }
}
