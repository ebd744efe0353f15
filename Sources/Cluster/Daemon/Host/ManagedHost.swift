// Assembles the parts that manage this host. No part refers back to it.

import AgentProtocol
import BackupModel
import Digest
import IO
import Inventory
import Linux
import Primitives
import Protobuf
import Rules

package final class ManagedHost {
    package let machine: Machine
    package let log: StepLog
    package let acceptor: RecordAcceptor
    package let memberGuard: MemberGuard
    package let server: ServerLifecycle
    package let certificates: MemberCertificates
    package let identity: AgentCertificateManager
    package let health: MemberHealthMonitor
    package let member: MemberConnection
    private let system: LinuxHostSystem

    package var measurements = MemberMeasurements()
    package var reconcileStatus = ReconcileStatus()
    /// What self-healing is waiting for, or cannot do.
    package var maintenanceFindings: [AgentPB.Check] = []
    /// An operator's operation has checked that the host may go down.
    package var isRebootApproved = false
    /// With the monotonic time of its arrival.
    private var progress: (status: OperationStatus, at: UInt64)?

    package init(_ machine: Machine, signatures: any SignatureScheme) {
        (self.machine, log, server) = (machine, StepLog(machine), ServerLifecycle(machine))
        system = LinuxHostSystem(machine, log, server)
        (acceptor, memberGuard) = (RecordAcceptor(machine.host, system, signatures), MemberGuard(host: machine.name, system))
        (certificates, identity) = (MemberCertificates(machine, log), AgentCertificateManager(machine))
        (health, member) = (MemberHealthMonitor(machine), MemberConnection(machine))
        refreshRecord()
    }

    package var files: MemberFiles { MemberFiles(machine, server) }
    package var drift: Drift { Drift(machine, server, certificates) }
    package var generations: CertificateGenerations { CertificateGenerations(machine) }
    package var memberRelease: MemberReleaseSelector { MemberReleaseSelector(machine) }
    package var adoptedUnit: AdoptedUnit { AdoptedUnit(machine) }
    package var checks: PreflightChecks { PreflightChecks(machine) }

    /// Empty unless systemd supervises the member. An agent with child processes shares its machine, and must not reboot it. The kernel's
    /// boot ID is not used, because it outlives a container's reboot.
    package func bootID() throws(SystemError) -> String {
        guard machine.backend.name == "systemd" else { return "" }
        let path = machine.paths.root + "/run/covey-boot-id"
        if try !machine.disk.exists(path) {
            try machine.disk.makeDirectories(FileSystem.parent(of: path), mode: 0o755)
            try machine.disk.write(Array(String(machine.runtime.random()).utf8), to: path, mode: 0o644)
        }
        return String(decoding: try machine.disk.read(path), as: UTF8.self)
    }

    // MARK: The record

    /// The acceptor retries unreadable files whenever it is used, so its record can change without a write.
    package func refreshRecord() {
        do throws(AgentError) { machine.recordState = .success(try acceptor.record()?.content) } catch {
            machine.recordState = .failure(error)
        }
    }

    package func accept(_ signed: AgentPB.SignedRecord, from source: RecordSource = .oneHost) throws(AgentError) -> AgentPB.AcceptResponse {
        // A record takes effect even if it cannot be stored.
        defer { stopRetiredServer() }
        let response = try acceptor.accept(signed, from: source)
        if response.refusal.isEmpty { machine.crashPoint("record/acted") }
        return response
    }

    /// Restores the record's files and those that follow from it, and stops a retired server. The agent calls it periodically.
    package func enforceRecord() {
        acceptor.retryStoring()
        refreshRecord()
        if let record = machine.knownRecord { machine.fileErrors.reporting { try system.writeDerivedFiles(record) } }
        machine.fileErrors.reporting { try adoptedUnit.keepPackageDirectory() }
        stopRetiredServer()
    }

    /// Adopts a record that another host has, if it is valid and newer. Returns false if it is refused.
    @discardableResult
    package func learn(_ signed: AgentPB.SignedRecord, from source: RecordSource = .oneHost) -> Bool {
        let before = machine.knownRecord
        // An invalid record is the other host's problem, which `covey status` reports.
        let verified = try? acceptor.learn(signed, from: source)
        if machine.knownRecord != before { stopRetiredServer() }
        return verified != nil
    }

    /// For when the mounts of the data have arrived.
    package func startWaitingServer() {
        do throws(AgentError) {
            guard let record = try machine.record(), try memberGuard.startEnabledServer(record) else { return }
            machine.emit(.maintenance("the data is mounted, so the server is started", isFailure: false))
        } catch { machine.emit(.startRefused(error.message)) }
    }

    private func stopRetiredServer() {
        // A failure is retried by `enforceRecord`.
        guard let record = machine.knownRecord, machine.fileErrors.reporting(else: false, { try memberGuard.stopRetiredServer(record) })
        else { return }
        machine.emit(.serverRetired)
    }

    /// Keeps the coordinator's progress report in memory, for the status page and `covey op show`.
    package func updateProgress(_ update: OperationStatus, from caller: Principal) throws(AgentError) {
        guard let record = try machine.record(), record.openOperation?.id == update.operation,
            caller.isOperator || record.ballot.coordinator == caller.description
        else { throw machine.denied("\(update.operation.reported) is not an open operation of \(caller) on this host") }
        let newer = progress.flatMap { $0.status.operation == update.operation && $0.status.number >= update.number ? $0.status : nil }
        progress = (newer ?? update.sanitized, machine.runtime.monotonic)
    }

    // MARK: Observing

    /// `text` is the inventory to compare the files with; if empty, the one that they were rendered from.
    package func observe(against text: String = "") throws(AgentError) -> AgentPB.ObserveResponse {
        let errors = machine.fileErrors
        errors.beginObservation()
        var wanted: Inventory?
        do throws(InventoryDocument.Failure) {
            wanted = text.isEmpty ? nil : try machine.parsedFiles.inventory(Array(text.utf8), from: "the request")
        } catch {
            throw AgentError(.invalidRequest, "\(error)")
        }
        let rendered = machine.renderedInventory
        let data = machine.paths.data(machine.inventory ?? wanted)
        var seen = AgentPB.ObserveResponse()
        acceptor.describe(&seen)
        if let progress, progress.status.operation == machine.knownRecord?.openOperation?.id {
            seen.progress = progress.status
            seen.hearsCoordinator = machine.runtime.monotonic < progress.at + OperationStatus.silenceMax.nanoseconds
        }
        health.describeConnections(&seen)
        seen.lastStep = log.lastStep
        seen.data = MemberData(machine).read(fallback: wanted)
        seen.engine = errors.reporting(else: "") { try DataDirectoryFormat.engine(data, on: machine.disk) }
        if let space = machine.disk.space(at: data) { (seen.diskFree, seen.diskSize) = (space.freeBytes, space.sizeBytes) }
        // A file says which unit runs the member. If it is unreadable, the unit is unknown, and the file error is the finding.
        let isUnitKnown = errors.reporting(else: false) {
            _ = try adoptedUnit.name
            return true
        }
        if isUnitKnown {
            let unit = health.withLastError(try machine.unit())
            seen.unit = unit
            seen.predatesRevocation = server.predatesRevocation(unit)
            seen.problems = health.findings(machine.inventory, unit)
        }
        seen.problems += maintenanceFindings
        seen.targetRecords = errors.reporting(else: []) { try recordsInTargets() }
        seen.bootId = errors.reporting(else: "") { try bootID() }
        seen.inventoryDigest = rendered?.digest.hex ?? ""
        seen.configurationDigest = errors.reporting(else: "") {
            try machine.disk.readIfExists(machine.paths.configuration + "/server.yaml").map { Hexadecimal.encode(SHA256Digest.hash($0)) }
                ?? ""
        }
        seen.file = inventoryFileState()
        seen.certificates = certificates.states(machine.inventory)
        seen.intermediates = IntermediateCAs(machine).states(wanted ?? comparedWithIntermediates)
        seen.agentCertificate = identity.state()
        certificates.describe(&seen)
        log.describe(&seen)
        memberRelease.describe(&seen)
        measurements.describe(&seen, at: machine.runtime.monotonic)
        drift.compare(with: wanted ?? rendered, &seen)
        // An aborted operation may have left files that are not those of the inventory in effect.
        if wanted == nil, let current = machine.knownRecord?.inventory.inventory, current.digest != rendered?.digest, let unit = seen.unit {
            seen.needsMove = drift.needsMove(to: current, unit)
        }
        if let finding = HealthFinding(fileErrors: errors.recent) { seen.problems.append(finding.check) }
        seen.wallClock = Int64(clamping: machine.runtime.wall)
        seen.isBehindNat = machine.host.listenAddress != nil
        return seen
    }

    /// The records that the backup worker has not replaced, because they have further grants or revocations. They count also while the
    /// worker restarts or stands by. A former member's report is no longer updated.
    private func recordsInTargets() throws -> [AgentPB.SignedRecord] {
        guard machine.knownRecord?.activeMembership?.member(named: machine.name) != nil else { return [] }
        return try machine.backupReport()?.targets.compactMap(\.keptRecord).map { try AgentPB.SignedRecord(decoding: $0) } ?? []
    }

    /// The inventory that is being applied, or else the one that the reconciler would apply next.
    private var comparedWithIntermediates: Inventory? {
        if let record = machine.knownRecord, record.openOperation != nil { return record.target.inventory }
        let (file, current) = (machine.inventoryFile?.document?.inventory, machine.knownRecord?.inventory.inventory)
        return file.flatMap { $0.generation > current?.generation ?? -1 ? $0 : nil } ?? current
    }

    private func inventoryFileState() -> AgentPB.InventoryFileState? {
        machine.inventoryFile?.reloadIfChanged()
        guard let file = machine.inventoryFile else { return nil }
        var state = AgentPB.InventoryFileState(
            path: file.path, message: reconcileStatus.message, needsOperator: reconcileStatus.needsOperator,
            isCoordinating: reconcileStatus.isCoordinating, isSettled: reconcileStatus.isSettled)
        switch file.state {
        case .none: return nil
        case .broken(let lines): state.problem = lines.joined(separator: "; ")
        case .good(let document): (state.digest, state.generation) = (document.inventory.digest.hex, document.inventory.generation)
        }
        return state
    }
}

/// What the agent's periodic probes have found out about its member and the cluster.
package struct MemberMeasurements {
    /// From the member's health page; nil while the server does not run.
    package var health: String?
    package var syncs = FsyncLatencyMonitor()
    package var elections = ElectionMonitor()
    package var lags = LagMonitor()
    package var unreachablePorts: [CARole: [String]] = [:]
    /// Why the webhook's messages reach nobody.
    package var webhookFailure: String?
    /// How many of the server's shared libraries have been replaced on disk; nil if it does not report that.
    package var replacedLibraries: Int?

    fileprivate func describe(_ seen: inout AgentPB.ObserveResponse, at now: UInt64) {
        (seen.health, seen.syncTime) = (health ?? "", syncs.slowest(at: now) ?? 0)
        (seen.elections, seen.laggingVoters) = (elections.report(at: now), lags.report(at: now))
        seen.unreachableClientPorts = unreachablePorts[.client] ?? []
        seen.unreachablePeerPorts = unreachablePorts[.peer] ?? []
        if let webhookFailure {
            let evidence = "the webhook in /etc/covey/webhook.url fails, so nobody is notified: \(webhookFailure)"
            seen.problems.append(
                AgentPB.Check(name: HealthProblem.webhook.rawValue, verdict: HealthProblem.webhook.verdict, evidence: evidence))
        }
    }
}
