// Installs a release on hosts and switches members to it. All hosts have the release before the first member is restarted.

import AgentProtocol
import Inventory
import JSON
import Protobuf
import Rules

package struct ReleaseDistributor: Sendable {
    private let operation: OpenOperation

    package init(_ operation: OpenOperation) { self.operation = operation }

    /// Installs the cluster's release, and returns its name by host. Without one, it is the inventory's or each host's packaged binary.
    @discardableResult
    package func stage(_ hosts: [String]) async throws(OperationError) -> [String: String] {
        if let release = operation.record.release(for: operation.inventory) {
            if try await copy(release, to: hosts) { return Dictionary(hosts.map { ($0, release.directoryName) }) { first, _ in first } }
            operation.console.log("! no reachable host has the cluster's release, \(release.directoryName), so another may be installed")
        }
        return try await install(try operation.coordinator.artifact(of: operation.inventory), on: hosts)
    }

    /// Nil installs each host's packaged binary. An etcd binary that the hosts already have is not installed.
    func install(_ release: LocalRelease?, on hosts: [String]) async throws(OperationError) -> [String: String] {
        guard operation.inventory.installedBinary == nil else { return [:] }
        if let release, release.signature.isEmpty, operation.inventory.artifact.file != nil {
            operation.console.log("! \(release.manifest.directoryName) is not signed; the inventory allows this")
        }
        let names = try await hosts.concurrently { host in
            if let release, let offset = try await offer(release.manifestText, release.signature, to: host) {
                try await HostSteps(operation).upload(
                    release.path, sha256: release.manifest.sha256, size: release.manifest.size, from: offset, to: host)
            }
            return try await finishInstallation(of: release?.manifest, on: host)
        }
        return Dictionary(zip(hosts, names)) { first, _ in first }
    }

    /// Gives the hosts a release that the record names. Returns false if one lacks it, and no reachable host has it.
    func copy(_ release: ArtifactManifest, to hosts: [String]) async throws(OperationError) -> Bool {
        let holders = await operation.observe(.hosts).hosts(with: release)
        return try await hosts.filter { !holders.contains($0) }.concurrently { try await copy(release, from: holders, to: $0) }
            .allSatisfy(\.self)
    }

    private func copy(_ release: ArtifactManifest, from holders: [String], to host: String) async throws(OperationError) -> Bool {
        guard let offset = try await offer(release.bytes, [], to: host) else { return true }
        guard let holder = holders.first else { return false }
        do throws(OperationError) {
            try await HostSteps(operation).upload(
                release.directoryName, of: holder, sha256: release.sha256, size: release.size, from: offset, to: host)
            _ = try await finishInstallation(of: release, on: host)
            return true
        } catch {
            guard holders.count > 1, !operation.runtime.isInterrupted else { throw error }
            operation.console.log(host, "! the release could not be copied from \(holder): \(error.text)")
            return try await copy(release, from: Array(holders.dropFirst()), to: host)
        }
    }

    /// Returns where the upload has to begin; nil if the host has the release.
    private func offer(_ manifest: [UInt8], _ signature: [UInt8], to host: String) async throws(OperationError) -> UInt64? {
        let response = try await operation.step(
            "offer", on: host, RPC.Agent.prepareUpload, returning: AgentPB.PrepareUploadResponse.self, seconds: 30, changesHost: false
        ) { AgentPB.PrepareUploadRequest(header: $0, manifest: manifest, signature: signature) }
        return response.release.isEmpty ? response.received : nil
    }

    private func finishInstallation(of release: ArtifactManifest?, on host: String) async throws(OperationError) -> String {
        try await operation.step(
            "install", on: host, RPC.Agent.installRelease, returning: AgentPB.InstallReleaseResponse.self, seconds: 30, changesHost: false
        ) { AgentPB.InstallReleaseRequest(header: $0, sha256: release?.sha256 ?? "") }.release.reported
    }

    /// Commits what the members run now as the cluster's release, which stands until `inventory` names another.
    func record(under inventory: Inventory, isRollback: Bool = false) async throws(OperationError) {
        let view = await operation.observe(.hosts)
        let release = view.releaseOfMostVoters
        if release == nil, let silent = operation.voters.first(where: { view.agents[$0] == nil }), inventory.installedBinary == nil {
            throw OperationError(text: "the release cannot be recorded, because \(silent) is unreachable", cause: .unreachable)
        }
        try await operation.commit { $0.setRelease(release, under: inventory, isRollback: isRollback) }
    }

    /// Does nothing for another release than the previous one. If the rollback stops later, no new member gets the rejected release.
    func recordRollback(to names: Set<String>) async throws(OperationError) {
        guard let previous = operation.record.previousRelease, names == [previous.directoryName] else { return }
        try await operation.commit { $0.setRelease(previous, under: $0.inventory.inventory, isRollback: true) }
    }

    private static let triedReleasesMax = 32

    /// A rollback undoes the last upgrade, so after one that has failed it must not undo the one before.
    func recordAttempt(toRun names: Set<String>) async throws(OperationError) {
        guard let current = operation.record.release?.directoryName, names.contains(where: { $0 != current }) else { return }
        let untried = names.union([current]).subtracting(operation.record.triedReleases).sorted()
        guard operation.record.previousRelease != nil || !untried.isEmpty else { return }
        try await operation.commit {
            $0.previousRelease = nil
            $0.triedReleases = ($0.triedReleases + untried).suffix(Self.triedReleasesMax)
        }
    }

    /// For a cluster that an earlier release or the agents have created.
    func recordIfUnknown() async throws(OperationError) {
        let inventory = operation.record.inventory.inventory
        guard operation.record.release == nil, operation.record.activeMembership != nil, inventory.installedBinary == nil,
            let release = await operation.observe(.hosts).releaseOfMostVoters
        else { return }
        try await operation.commit { $0.setRelease(release, under: inventory, isRollback: false) }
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
    func artifact(of wanted: Inventory, mayRun: Bool = true) throws(OperationError) -> LocalRelease? {
        guard let path = wanted.artifact.file else { return nil }
        guard path == inventory.artifact.file else {
            throw OperationError(
                .refused,
                text:
                    "the operation installs \(path), which \(file) does not specify. "
                    + "If that is correct, set spec.server.artifact.file to it"
            )
        }
        return try environment.files.release(wanted, mayRun: mayRun)
    }

    /// Nil once it has been rolled out, so that a rollback lasts, and other operators need no copy of the file.
    func pendingArtifact(of wanted: Inventory, mayRun: Bool) throws(OperationError) -> LocalRelease? {
        reader.record?.content.release(for: wanted) == nil ? try artifact(of: wanted, mayRun: mayRun) : nil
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
