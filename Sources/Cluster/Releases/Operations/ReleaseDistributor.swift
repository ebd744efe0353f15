// Installs a release on hosts and switches members to it. All hosts have the release before the first member is restarted.

import AgentProtocol
import Inventory
import JSON
import Protobuf
import Rules

package struct ReleaseDistributor: Sendable {
    private let operation: OpenOperation

    package init(_ operation: OpenOperation) { self.operation = operation }

    /// Installs the inventory's release, or each host's packaged binary, and returns its name by host. An etcd binary that the hosts
    /// already have is not installed.
    @discardableResult
    package func stage(_ hosts: [String]) async throws(OperationError) -> [String: String] {
        guard operation.inventory.installedBinary == nil else { return [:] }
        let release = try operation.coordinator.release(of: operation.inventory)
        if let release, release.signature.isEmpty {
            operation.console.log("! \(release.manifest.directoryName) is not signed; the inventory allows this")
        }
        let names = try await hosts.concurrently { host in
            if let release { try await upload(release, to: host) }
            return try await operation.step(
                "install", on: host, RPC.Agent.installRelease, returning: AgentPB.InstallReleaseResponse.self, seconds: 30,
                changesHost: false
            ) { AgentPB.InstallReleaseRequest(header: $0, sha256: release?.manifest.sha256 ?? "") }.release.reported
        }
        return Dictionary(zip(hosts, names)) { first, _ in first }
    }

    private func upload(_ release: LocalRelease, to host: String) async throws(OperationError) {
        let offer = try await operation.step(
            "offer", on: host, RPC.Agent.prepareUpload, returning: AgentPB.PrepareUploadResponse.self, changesHost: false
        ) {
            AgentPB.PrepareUploadRequest(header: $0, manifest: release.manifestText, signature: release.signature)
        }
        guard offer.release.isEmpty else { return }
        try await HostSteps(operation).upload(
            release.path, sha256: release.manifest.sha256, size: release.manifest.size, from: offer.received, to: host)
    }

    /// Selects the release that the member runs from its next start on; nil for the host's own etcd binary.
    package func activate(_ release: String?, on host: String) async throws(OperationError) {
        try await operation.step("activate", on: host, RPC.Agent.activateRelease) {
            AgentPB.ActivateReleaseRequest(header: $0, release: release ?? "")
        }
    }

    /// For members that have never been started.
    package func stageAndActivate(_ hosts: [String]) async throws(OperationError) {
        let releases = try await stage(hosts)
        try await hosts.concurrently { try await activate(releases[$0], on: $0) }
    }

    /// Nil disables rollback.
    func setRollbackTarget(_ release: String?, on host: String) async throws(OperationError) {
        try await operation.step("set-rollback-target", on: host, RPC.Agent.setRollbackTarget) {
            AgentPB.SetRollbackTargetRequest(header: $0, release: release ?? "")
        }
    }
}

/// The data format that a member writes, and the newest one that its release knows.
package struct StorageFormat: Sendable, Equatable {
    package var current: Int64
    package var newest: Int64
}

extension Coordinator {
    /// The release that `wanted` names. Its binary may be run on this machine, so this machine's own file must name the same one.
    func release(of wanted: Inventory) throws(OperationError) -> LocalRelease? {
        guard let path = wanted.artifact.file else { return nil }
        guard path == inventory.artifact.file else {
            throw OperationError(
                .refused,
                text:
                    "the operation installs \(path), which \(file) does not specify. "
                    + "If that is correct, set spec.server.artifact.file to it"
            )
        }
        return try environment.files.release(wanted)
    }
}

extension AgentPool {
    /// The release that each member ran before. Members without one are missing.
    package func previousReleases(_ members: [String]) async throws(OperationError) -> [String: String] {
        var all: [String: String] = [:]
        for name in members {
            let response: AgentPB.GetRollbackTargetResponse = try await call(name, RPC.Agent.getRollbackTarget, AgentPB.Empty())
            if isPlainName(response.release) { all[name] = response.release }
        }
        return all
    }

    /// Nil if the member does not report it, as etcd does not.
    package func storageFormat(of host: String) async -> StorageFormat? {
        // Callers treat a missing format as unknown.
        guard let json = try? await JSONValue(parsing: memberPage("/covey/storage-format", of: host)), let current = json["format"]?.int64,
            let newest = json["newest"]?.int64
        else { return nil }
        return StorageFormat(current: current, newest: newest)
    }

    /// The version that the members have agreed on; empty if none reports it.
    package func clusterVersion(_ members: [String]) async -> String {
        for host in members {
            // The next member is asked instead.
            if let version = try? await JSONValue(parsing: memberPage("/version", of: host))["etcdcluster"]?.string, !version.isEmpty {
                return version.reported
            }
        }
        return ""
    }
}
