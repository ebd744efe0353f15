// One cluster on this host: what the running agent remembers about it, and the parts that look after it. Only the host's thread
// uses it.

import Crypto
import Digest
import GRPC
import Inventory
import JSON
import Linux
import Operations
import Planner
import Primitives
import Protobuf

package final class HostedCluster {
    let name: String
    package unowned let hostState: HostState

    var journal: StepJournal?
    var auditLog: AuditLog?
    /// The last records, as of this number of them.
    var auditTail: (count: UInt64, records: [JSONValue])?
    /// The agent's attempts to renew certificates, and the host whose turn it is to get new ones from here.
    package var renewal = RenewalState()
    var renewalThrottle = RenewalThrottle()
    /// The settings with which the running server was started, how often its unit was restarted, and what was reported about its
    /// host.
    var running: RunningServerSettings?
    var crashLoopDetector = CrashLoopDetector()
    var loggedFindings: Set<String> = []
    /// The unit still differs from the files on disk although systemd was asked to read them again.
    var reloadHadNoEffect = false
    /// Of the operation that is under way.
    package var operationProgress: OperationStatus?
    /// The names of steps whose main part is running beside this thread.
    package var longSteps: Set<String> = []

    init(_ name: String, _ hostState: HostState) {
        self.name = name
        self.hostState = hostState
    }

    // MARK: Parts

    package var records: HostClusterRecords { HostClusterRecords(hosted: self) }
    package var audit: AuditRecorder { AuditRecorder(hosted: self) }
    package var operationLock: OperationLock { OperationLock(hosted: self) }
    package var steps: StepRecorder { StepRecorder(hosted: self) }
    package var certificates: MemberCertificates { MemberCertificates(hosted: self) }
    package var generations: CertificateGenerations { CertificateGenerations(hosted: self) }
    package var intermediateIssuer: IntermediateIssuer { IntermediateIssuer(hosted: self) }
    package var revocations: RevocationStore { RevocationStore(hosted: self) }
    package var data: MemberDataGuard { MemberDataGuard(hosted: self) }
    package var admission: BootstrapAllowlistFile { BootstrapAllowlistFile(hosted: self) }
    package var files: MemberFiles { MemberFiles(hosted: self) }
    package var permissions: FilePermissionCheck { FilePermissionCheck(hosted: self) }
    package var drift: Drift { Drift(hosted: self) }
    package var server: ServerLifecycle { ServerLifecycle(hosted: self) }
    package var health: MemberHealthMonitor { MemberHealthMonitor(hosted: self) }
    package var adoptedUnit: AdoptedUnit { AdoptedUnit(hosted: self) }
    package var memberRelease: MemberReleaseSelector { MemberReleaseSelector(hosted: self) }

    // MARK: Looking

    /// The inventory in effect here; nil before the first rendering.
    package var inventory: Inventory? {
        let path = hostState.directories.inventory(name)
        if let file = try? InventoryFile.read(path) { return file.inventory }
        // Report a file that exists but cannot be read.
        hostState.fileErrors.reporting { _ = try FileSystem.readIfExists(path) }
        return nil
    }

    /// `wanted`: the inventory with which its files are compared; empty: the one in effect here.
    func observe(against wanted: String) throws(GRPCStatus) -> AgentPB.ObserveResponse {
        let (paths, inventory) = (hostState.directories, inventory)
        var seen = AgentPB.ObserveResponse()
        seen.host = hostState.host.name
        hostState.fileErrors.beginObservation()
        // Plans treat an empty ledger or identity as proof that there is none, so errors in reading them fail the observation. Other
        // errors become a finding. A missing ledger may have to be restored first; the steps report an invalid one.
        if try !hostState.exists(paths.ledger(name)) { _ = try records.recoveredLedger() }
        seen.ledger = try hostState.perform { try OptionalFile.text(paths.ledger(name)) }
        seen.identity = try hostState.perform { try OptionalFile.text(hostState.identityFile(name, inventory)) }
        var directories = [paths.data(name, inventory)]
        // A bootstrap would use the directory in the operator's inventory, which is not in effect here yet. An invalid inventory is
        // refused by the steps.
        if seen.ledger.isEmpty, !wanted.isEmpty, let file = try? InventoryFile.parse(Array(wanted.utf8), "inventory") {
            directories.append(paths.data(name, file.inventory))
        }
        seen.hasData = directories.contains(where: MemberDataGuard.mayExist)
        if let usage = DiskSpace.usage(paths.data(name, inventory)) { (seen.diskFree, seen.diskSize) = (usage.free, usage.size) }
        seen.engine = hostState.fileErrors.reporting(else: "") { try DataDirectoryFormat.engine(paths.data(name, inventory)) }
        let unit = health.withLastError(try hostState.perform { () throws(SupervisorError) in try hostState.backend.state(name) })
        seen.unit = unit
        seen.problems = health.findings(inventory, unit)
        seen.certificates = certificates.states(inventory)
        var operation = hostState.lastOperation(name)
        if let operationProgress, let open = operation, open.state == "open", open.id == operationProgress.operation {
            operation?.progress = operationProgress.json.text()
        }
        seen.epoch = operation?.epoch ?? 0
        seen.operation = operation
        seen.pausedReason = hostState.fileErrors.reporting(else: "the pause file cannot be read") {
            try OptionalFile.text(paths.records(name) + "/paused")
        }
        seen.isPaused = !seen.pausedReason.isEmpty
        seen.inventoryDigest = inventory?.digest.hex ?? ""
        seen.configurationDigest = hostState.fileErrors.reporting(else: "") {
            try OptionalFile.digest(paths.configuration(name) + "/server.yaml")
        }
        seen.wallClock = Int64(Clock.wall())
        seen.file = operationLock.fileState()
        seen.inventoryGeneration = inventory?.generation ?? 0
        seen.discardedTokens = try records.discardedTokens()
        seen.hadLedger = !seen.discardedTokens.isEmpty
        seen.intermediates = intermediateIssuer.intermediates()
        certificates.describe(&seen)
        audit.describe(&seen)
        memberRelease.describe(&seen)
        hostState.identity.describe(&seen)
        revocations.describe(&seen)
        drift.compare(wanted, &seen)
        if let finding = HealthFinding(fileErrors: hostState.fileErrors.recent, on: hostState.host.name) {
            seen.problems.append(finding.check)
        }
        return seen
    }

    /// At a start: a host that is no longer a member, according to its own ledger, must not run one.
    package func recover() {
        // A ledger that cannot be read does not stop a running server; the steps report what is wrong with it.
        guard let ledger = try? records.ledger(), ledger.state == .active,
            !ledger.members.contains(where: { $0.name == hostState.host.name })
        else { return }
        // Even if this cannot be recorded, the host is still not a member.
        try? audit.add(step: "recover", phase: "intent", "\(hostState.host.name) is not a member: its server was stopped and masked")
        do throws(SupervisorError) { try server.stopAndMask() } catch { TerminalOutput.error("covey agent: \(name): \(error)\n") }
    }
}

/// Looks after one side of a cluster on this host. A part has no state of its own.
protocol HostedClusterComponent {
    var hosted: HostedCluster { get }
}

extension HostedClusterComponent {
    var cluster: String { hosted.name }
    var hostState: HostState { hosted.hostState }
    var directories: AgentPaths { hostState.directories }
    var host: HostRecord { hostState.host }
    var backend: any ServiceBackend { hostState.backend }
    var now: Int64 { hostState.now }

    func emit(_ event: HostEvent) { event.emit(on: host.name, of: cluster) }
    func perform<Value, Failure: Error>(_ body: () throws(Failure) -> Value) throws(GRPCStatus) -> Value { try hostState.perform(body) }
}

/// Reads a file that may be missing; it then counts as empty.
enum OptionalFile {
    static func text(_ path: String) throws(SystemError) -> String {
        try FileSystem.readIfExists(path).map { String(decoding: $0, as: UTF8.self) } ?? ""
    }

    static func digest(_ path: String) throws(SystemError) -> String {
        try FileSystem.readIfExists(path).map { Hexadecimal.encode(SHA256Digest.hash($0)) } ?? ""
    }
}
