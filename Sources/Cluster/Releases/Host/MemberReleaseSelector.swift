// Selects the binary with which the member is started, through the link `/etc/covey/NAME/program`. A rename switches it atomically.

import AgentProtocol
import Crypto
import IO
import Inventory
import Linux
import Primitives
import Rules
import Systemd

package struct MemberReleaseSelector {
    private let machine: Machine
    package var releases: ReleaseStore { ReleaseStore(machine.paths.versions, on: machine.disk, machine.environment.programs) }

    package init(_ machine: Machine) { self.machine = machine }

    /// The release that is started next; nil for the packaged binary.
    package func activeRelease() -> String? { releaseName(machine.linkTarget(machine.paths.binaryLink)) }

    /// The running release: from /proc if that identifies it, and otherwise from the record of the last start.
    func runningRelease(_ unit: AgentPB.UnitState) -> String? {
        guard unit.mainProcess > 0 else { return nil }
        let binary = bestEffort { try machine.disk.linkTarget("/proc/\(unit.mainProcess)/exe") } ?? ""
        // A process keeps the binary that it was started with, also if that was deleted and the rest of its release was moved aside.
        if binary.hasSuffix(" (deleted)") {
            return releaseName(String(binary.dropLast(10)))?.replacing(ReleaseStore.damagedPrefix, with: "")
        }
        if !binary.isEmpty { return releaseName(binary) }
        // For hosts that hide the processes of other users from the agent.
        let name = machine.fileErrors.reporting(else: "") { try machine.disk.textOrEmpty(machine.paths.startedReleaseFile) }
        return name.isEmpty ? nil : name
    }

    /// Whether the active release differs from the one that runs.
    package func needsRestartForRelease(_ unit: AgentPB.UnitState) -> Bool {
        unit.mainProcess > 0 && activeRelease() != runningRelease(unit)
    }

    /// Records the release with which the server was started.
    package func recordStartedRelease() throws(AgentError) {
        let release = activeRelease() ?? ""
        guard release != "" || machine.disk.mayExist(machine.paths.startedReleaseFile) else { return }
        try machine.perform { () throws(SystemError) in
            try machine.disk.write(Array(release.utf8), to: machine.paths.startedReleaseFile, mode: 0o600)
        }
    }

    /// The rollback target.
    package func previousRelease() -> String? { releaseName(machine.linkTarget(machine.paths.previousBinaryLink)) }

    package func releaseName(_ binary: String) -> String? {
        guard binary.hasPrefix(machine.paths.versions + "/") else { return nil }
        return binary.dropFirst(machine.paths.versions.utf8.count + 1).split(separator: "/").first.map(String.init)
    }

    func describe(_ seen: inout AgentPB.ObserveResponse) {
        seen.activeRelease = activeRelease() ?? ""
        seen.runningRelease = runningRelease(seen.unit ?? AgentPB.UnitState()) ?? ""
        let used = machine.fileErrors.reporting(else: []) { try releasesInUse() }
        seen.releases = machine.fileErrors.reporting(else: []) { try releases.all() }.map { release in
            // The other releases are checked when they are activated.
            let isNext = release.problem.isEmpty && release.name == seen.activeRelease
            let digest = isNext ? machine.releaseDigest(at: releases.path(release)) : release.manifest.sha256
            let problem = digest == release.manifest.sha256 ? release.problem : "its binary was modified, or cannot be read"
            return AgentPB.ReleaseState(
                name: release.name, version: release.manifest.version, sha256: release.manifest.sha256, signer: release.signer,
                size: release.manifest.size, problem: problem, isUsed: used.contains(release.name),
                manifest: release.name == seen.activeRelease ? release.manifest.bytes : [])
        }
    }

    /// The releases that run, that start next, and that a rollback would return to.
    package func releasesInUse() throws(AgentError) -> Set<String> {
        let targets = try machine.perform { try [machine.paths.binaryLink, machine.paths.previousBinaryLink].map(machine.disk.linkTarget) }
        let recorded = machine.knownRecord?.releases.map(\.directoryName) ?? []
        return Set((targets.map(releaseName) + [runningRelease(try machine.unit())]).compactMap(\.self) + recorded)
    }

    private func refused(_ release: String, _ why: String) -> AgentError {
        AgentError(.releaseRejected, "ARTIFACT: \(release) is not installed on \(machine.name): \(why)")
    }

    /// Checks, before anything is sent, who signed the binary and whether the inventory wants it.
    package func verifyManifest(_ bytes: [UInt8], _ signature: [UInt8], _ inventory: Inventory) throws(AgentError) -> (
        manifest: ArtifactManifest, signer: String
    ) {
        guard let manifest = ArtifactManifest(bytes) else {
            throw refused("the release to upload", "its manifest is not valid (\(ArtifactManifest.first))")
        }

        // After a rollback, the inventory may still ask for the rejected release.
        let record = try machine.record()
        if signature.isEmpty, record?.releases.contains(manifest) == true, manifest.platform == BinaryInfo.platform {
            return (manifest, "the cluster record")
        }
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
        let keys = ReleaseKeys(inventory.artifact, directory: machine.paths.releaseKeys, on: machine.disk)
        // Without release keys, an operator's word is as good as it is for an enrollment.
        if keys.keys.isEmpty, keys.problems.isEmpty, record?.openOperation?.options?.release == bytes { return (manifest, "an operator") }
        do throws(ReleaseKeys.Refusal) {
            return (manifest, try keys.verifySignature(bytes, signature, inventory.artifact))
        } catch { throw refused(manifest.directoryName, error.text) }
    }

    package func installUpload(_ sha256: String, _ inventory: Inventory) throws(AgentError) -> InstalledRelease {
        if let there = try machine.perform({ try releases.intactRelease(sha256: sha256) }) { return there }
        let place = "\(machine.paths.versions)/.incoming-\(sha256)"
        guard sha256.utf8.count == 64, Hexadecimal.decode(sha256) != nil,
            let manifest = try machine.perform({ try machine.disk.readIfExists(place + "/manifest") })
        else { throw AgentError(.refused, "no binary with SHA-256 \(sha256.prefix(12)) was uploaded to \(machine.name)") }
        // Without the file the binary is unsigned; a damaged file counts as a wrong signature.
        let signature =
            try machine.perform { try machine.disk.readIfExists(place + "/manifest.sig") }.map { SignatureFile.parse($0) ?? [0] } ?? []
        let (_, signer) = try verifyManifest(manifest, signature, inventory)
        return try machine.perform { () throws(ReleaseError) in
            try releases.install(sha256, signer: signer, now: machine.now) { machine.crashPoint($0) }
        }
    }

    /// Under systemd the package's binary must belong to root.
    package func installPackage() throws(AgentError) -> InstalledRelease {
        let path = machine.packagedBinary

        if machine.backend.name == "systemd" {
            guard let status = try machine.perform({ try machine.disk.statusIfExists(path) }), status.user == 0, status.mode & 0o022 == 0
            else {
                throw refused(path, "the binary is not owned by root, or is writable by other users; install the package")
            }
        }
        return try machine.perform { () throws(ReleaseError) in
            try releases.install(package: path, now: machine.now) { machine.crashPoint($0) }
        }
    }

    /// Also checks that the inventory asks for no other release.
    package func installPackage(_ inventory: Inventory) throws(AgentError) -> InstalledRelease {
        let release = try installPackage()
        if let wanted = inventory.artifact.sha256, wanted != release.manifest.sha256 {
            throw refused(
                release.name, "spec.server.artifact.sha256 is \(wanted.prefix(12)), but the installed package has a different hash")
        }
        if let wanted = inventory.version, wanted != release.manifest.version {
            throw refused(release.name, "spec.server.version is \(wanted), but the installed package is \(release.manifest.version)")
        }
        return release
    }

    /// Lets the new binary check the existing configuration, so that removed settings are found before anything is restarted.
    package func checkConfiguration(_ release: InstalledRelease) throws(AgentError) {
        // A file that was rendered for etcd is replaced when the member migrates.
        guard release.manifest.engine == "covey", machine.renderedInventory?.engine.binary == nil,
            let bytes = try machine.perform({ try machine.disk.readIfExists(machine.paths.configuration + "/server.yaml") })
        else { return }
        let reason = try machine.perform { () throws(PKIError) in
            try machine.environment.programs.configurationError(
                releases.path(release), configuration: bytes, copiedTo: machine.paths.versions)
        }
        if let reason { throw refused(release.name, "the binary does not start with the existing configuration: \(reason)") }
    }

    /// Agents may pass on only the release that an operator has recorded.
    package func checkIsRecorded(sha256: String?) throws(AgentError) {
        guard let sha256, try machine.record()?.release?.sha256 == sha256 else {
            throw machine.denied("only operators may upload binaries")
        }
    }

    /// Called before a start: refuses a binary that was changed or was not installed here.
    package func verifyActiveBinary() throws(AgentError) {
        let target = try machine.perform { try machine.disk.linkTarget(machine.paths.binaryLink) }
        guard !target.isEmpty else { return }
        guard let name = releaseName(target), let release = try machine.perform({ try releases.release(name) }),
            releases.path(release) == target
        else {
            throw AgentError(
                .refused,
                "\(machine.paths.binaryLink) on \(machine.name) points to \(target), which is not an installed release")
        }
        try machine.perform { () throws(ReleaseError) in try releases.check(release) }
    }
}
