// The program with which the member is started: one link per cluster, `/etc/covey/NAME/program`. A rename switches it, so a crash
// leaves either the old or the new program.

import AgentAPI
import Crypto
import GRPC
import Glibc
import Inventory
import Linux
import Operations
import Planner
import Primitives
import Protobuf
import Systemd

package struct MemberReleaseSelector: HostedClusterComponent {
    let hosted: HostedCluster

    /// The slot with which the member is started next; nil: the package's program in its own place.
    package func activeRelease() -> String? { releaseName(hostState.linkTarget(directories.binaryLink(cluster))) }

    /// The running release: from /proc if that identifies it, and otherwise from the record of the last start.
    func runningRelease(_ unit: AgentPB.UnitState) -> String? {
        guard unit.mainProcess > 0 else { return nil }
        let binary = bestEffort { try FileSystem.linkTarget("/proc/\(unit.mainProcess)/exe") } ?? ""
        if !binary.isEmpty { return releaseName(binary.hasSuffix(" (deleted)") ? String(binary.dropLast(10)) : binary) }
        // For hosts that hide the processes of other users from the agent.
        let name = hostState.fileErrors.reporting(else: "") { try OptionalFile.text(directories.startedReleaseFile(cluster)) }
        return name.isEmpty ? nil : name
    }

    /// The member was switched to another program than the one that runs.
    package func needsRestartForRelease(_ unit: AgentPB.UnitState) -> Bool {
        unit.mainProcess > 0 && activeRelease() != runningRelease(unit)
    }

    /// Called after an order to start: records the program that will run.
    package func recordStartedRelease() throws(GRPCStatus) {
        let release = activeRelease() ?? ""
        guard release != "" || FileSystem.mayExist(directories.startedReleaseFile(cluster)) else { return }
        try perform { () throws(SystemError) in
            try FileSystem.write(Array(release.utf8), to: directories.startedReleaseFile(cluster), mode: 0o600)
        }
    }

    /// The slot before that, until somebody gives it up.
    package func previousRelease() -> String? { releaseName(hostState.linkTarget(directories.previousBinaryLink(cluster))) }

    package func releaseName(_ binary: String) -> String? {
        guard binary.hasPrefix(directories.versions + "/") else { return nil }
        return binary.dropFirst(directories.versions.utf8.count + 1).split(separator: "/").first.map(String.init)
    }

    func describe(_ seen: inout AgentPB.ObserveResponse) {
        seen.activeRelease = activeRelease() ?? ""
        seen.runningRelease = runningRelease(seen.unit ?? AgentPB.UnitState()) ?? ""
        let used = hostState.fileErrors.reporting(else: []) { try releasesInUse() }
        seen.releases = hostState.fileErrors.reporting(else: []) { try hostState.releases.all() }.map { release in
            AgentPB.ReleaseState(
                name: release.name, version: release.manifest.version, sha256: release.manifest.sha256, signer: release.signer,
                size: release.manifest.size, problem: release.problem, isUsed: used.contains(release.name))
        }
    }

    /// The slots in use by any cluster of this host: those that run, those that start next, and those that ran before.
    package func releasesInUse() throws(SystemError) -> Set<String> {
        var used: Set<String> = []
        // A cluster that is about to be made here has no ledger yet.
        for name in Set(hostState.clusters + [cluster]) {
            let other = hostState.cluster(name).memberRelease
            for link in [directories.binaryLink(name), directories.previousBinaryLink(name)] {
                if let release = releaseName(try FileSystem.linkTarget(link)) { used.insert(release) }
            }
            // If the supervisor cannot be asked, the links say what could be running.
            if let unit = try? backend.state(name), let release = other.runningRelease(unit) { used.insert(release) }
        }
        return used
    }

    private func refused(_ release: String, _ why: String) -> GRPCStatus {
        GRPCStatus(AgentStatusCode.releaseRejected, "ARTIFACT: \(release) is not installed on \(host.name): \(why)")
    }

    /// Checks, before anything is sent, who signed the program and whether the inventory wants it.
    package func verifyManifest(_ bytes: [UInt8], _ signature: [UInt8], _ header: AgentPB.StepHeader) throws(GRPCStatus) -> (
        manifest: ArtifactManifest, signer: String
    ) {
        guard let manifest = ArtifactManifest(bytes) else {
            throw refused("the release to upload", "its manifest is not valid (\(ArtifactManifest.first))")
        }
        let inventory = try hosted.operationLock.operationInventory(header)
        if let wanted = inventory.artifact.sha256, wanted != manifest.sha256 {
            throw refused(
                manifest.directoryName,
                "spec.server.artifact.sha256 is \(wanted.prefix(12)), but the binary has \(manifest.sha256.prefix(12))")
        }
        if let wanted = inventory.version, wanted != manifest.version {
            throw refused(manifest.directoryName, "spec.server.version is \(wanted), but the binary is \(manifest.version)")
        }
        guard manifest.engine == inventory.engine.name else {
            throw refused(
                manifest.directoryName, "the binary is engine \(manifest.engine), but the inventory specifies \(inventory.engine.name)")
        }
        guard manifest.platform == BinaryInfo.platform else {
            throw refused(manifest.directoryName, "the binary is for \(manifest.platform), but this host is \(BinaryInfo.platform)")
        }
        let keys = ReleaseKeys(inventory.artifact, directory: directories.releaseKeys)
        do throws(ReleaseKeys.Refusal) {
            return (manifest, try keys.verifySignature(bytes, signature, inventory.artifact))
        } catch { throw refused(manifest.directoryName, error.text) }
    }

    package func installUpload(_ sha256: String, _ header: AgentPB.StepHeader) throws(GRPCStatus) -> InstalledRelease {
        if let there = try perform({ try hostState.releases.release(sha256: sha256) }) { return there }
        let place = "\(directories.versions)/.incoming-\(sha256)"
        guard sha256.utf8.count == 64, Hexadecimal.decode(sha256) != nil,
            let manifest = try perform({ try FileSystem.readIfExists(place + "/manifest") })
        else { throw GRPCStatus(.failedPrecondition, "no binary with SHA-256 \(sha256.prefix(12)) was uploaded to \(host.name)") }
        // Without the file the program is unsigned; a damaged file counts as a wrong signature.
        let signature = try perform { try FileSystem.readIfExists(place + "/manifest.sig") }.map { SignatureFile.parse($0) ?? [0] } ?? []
        let (_, signer) = try verifyManifest(manifest, signature, header)
        return try perform { () throws(ReleaseError) in
            try hostState.releases.install(sha256, signer: signer, now: now) { hostState.crashPoint($0) }
        }
    }

    /// Under systemd the package's program must belong to root.
    package func installPackage(_ header: AgentPB.StepHeader) throws(GRPCStatus) -> InstalledRelease {
        let path = hostState.packagedBinary
        let inventory = try hosted.operationLock.operationInventory(header)
        if backend.name == "systemd" {
            guard let status = try perform({ try FileSystem.statusIfExists(path) }), status.user == 0, status.mode & 0o022 == 0 else {
                throw refused(path, "the binary is not owned by root, or is writable by other users; install the package")
            }
        }
        let release = try perform { () throws(ReleaseError) in
            try hostState.releases.install(package: path, now: now) { hostState.crashPoint($0) }
        }
        if let wanted = inventory.artifact.sha256, wanted != release.manifest.sha256 {
            throw refused(
                release.name, "spec.server.artifact.sha256 is \(wanted.prefix(12)), but the installed package has a different hash")
        }
        if let wanted = inventory.version, wanted != release.manifest.version {
            throw refused(release.name, "spec.server.version is \(wanted), but the installed package is \(release.manifest.version)")
        }
        return release
    }

    /// Lets the program check the existing configuration, so that settings it no longer has are found before anything is restarted.
    package func checkConfiguration(_ release: InstalledRelease) throws(GRPCStatus) {
        guard release.manifest.engine == "covey",
            let bytes = try perform({ try FileSystem.readIfExists(directories.configuration(cluster) + "/server.yaml") })
        else { return }
        let reason = try perform { () throws(PKIError) in
            try BinarySandbox(backend).configurationError(
                hostState.releases.path(release), configuration: bytes, copiedTo: directories.versions)
        }
        if let reason { throw refused(release.name, "the binary does not start with the existing configuration: \(reason)") }
    }

    /// Called before a start: refuses a program that was changed or was not installed here.
    package func verifyActiveBinary() throws(GRPCStatus) {
        let target = try perform { try FileSystem.linkTarget(directories.binaryLink(cluster)) }
        guard !target.isEmpty else { return }
        guard let name = releaseName(target), let release = try perform({ try hostState.releases.release(name) }),
            hostState.releases.path(release) == target
        else {
            throw GRPCStatus(
                .failedPrecondition,
                "\(directories.binaryLink(cluster)) on \(host.name) points to \(target), which is not an installed release")
        }
        try perform { () throws(ReleaseError) in try hostState.releases.check(release) }
    }
}

extension BinarySandbox {
    init(_ backend: any ServiceBackend) { self = backend.name == "systemd" && SystemdDBusClient.isPresent ? .unit : .child }
}
