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
    package unowned let keeper: HostKeeper

    var journal: StepJournal?
    var auditLog: AuditLog?
    /// The last records, as of this number of them.
    var auditEnd: (count: UInt64, records: [JSONValue])?
    /// The agent's attempts to renew certificates, and the host whose turn it is to get new ones from here.
    package var renewal = RenewalState()
    var turns = RenewalTurns()
    /// The settings with which the running server was started, how often its unit was restarted, and what was reported about its
    /// host.
    var running: RunningSettings?
    var restartWatch = RestartWatch()
    var told: Set<String> = []
    /// The unit still differs from the files on disk although systemd was asked to read them again.
    var wasReloadedInVain = false
    /// Of the operation that is under way.
    package var news: OperationNews?
    /// The names of steps whose main part is running beside this thread.
    package var longSteps: Set<String> = []

    init(_ name: String, _ keeper: HostKeeper) {
        self.name = name
        self.keeper = keeper
    }

    // MARK: Parts

    package var records: Records { Records(hosted: self) }
    package var audit: AuditRecords { AuditRecords(hosted: self) }
    package var claims: Claims { Claims(hosted: self) }
    package var steps: StepRecords { StepRecords(hosted: self) }
    package var certificates: MemberCertificates { MemberCertificates(hosted: self) }
    package var generations: CertificateGenerations { CertificateGenerations(hosted: self) }
    package var holder: Holder { Holder(hosted: self) }
    package var revocations: Revocations { Revocations(hosted: self) }
    package var data: MemberData { MemberData(hosted: self) }
    package var admission: Admission { Admission(hosted: self) }
    package var files: MemberFiles { MemberFiles(hosted: self) }
    package var permissions: Permissions { Permissions(hosted: self) }
    package var drift: Drift { Drift(hosted: self) }
    package var server: MemberServer { MemberServer(hosted: self) }
    package var health: MemberHealth { MemberHealth(hosted: self) }
    package var foreignUnit: ForeignUnit { ForeignUnit(hosted: self) }
    package var program: MemberProgram { MemberProgram(hosted: self) }

    // MARK: Looking

    /// The inventory in effect here; nil before the first rendering.
    package var inventory: Inventory? { (try? InventoryFile.read(keeper.folders.inventory(name)))?.inventory }

    /// `wanted`: the inventory with which its files are compared; empty: the one in effect here.
    func observe(against wanted: String) throws(GRPCStatus) -> AgentPB.ObserveResponse {
        let (folders, inventory) = (keeper.folders, inventory)
        var seen = AgentPB.ObserveResponse()
        seen.host = keeper.host.name
        // The ledger may have to be restored first. If it cannot be read, the steps report that.
        _ = try? records.ledger()
        seen.ledger = RecordFile.text(folders.ledger(name))
        seen.identity = RecordFile.text(keeper.identityFile(name, inventory))
        var directories = [folders.data(name, inventory)]
        // A bootstrap would use the directory in the operator's inventory, which is not in effect here yet. An invalid inventory is
        // refused by the steps.
        if seen.ledger.isEmpty, !wanted.isEmpty, let file = try? InventoryFile.parse(Array(wanted.utf8), "inventory") {
            directories.append(folders.data(name, file.inventory))
        }
        seen.hasData = directories.contains(where: MemberData.mayExist)
        if let room = DiskSpace.room(folders.data(name, inventory)) { (seen.diskFree, seen.diskSize) = (room.free, room.size) }
        seen.engine = DataFolder.engine(folders.data(name, inventory))
        let unit = health.withLastWords(try keeper.perform { () throws(BackendError) in try keeper.backend.state(name) })
        seen.unit = unit
        seen.troubles = health.troubles(inventory, unit)
        seen.certificates = certificates.states(inventory)
        var operation = records.lastOperation()
        if let news, let open = operation, open.state == "open", open.id == news.operation { operation?.news = news.json.text() }
        seen.epoch = operation?.epoch ?? 0
        seen.operation = operation
        seen.pausedReason = RecordFile.text(folders.records(name) + "/paused")
        seen.isPaused = !seen.pausedReason.isEmpty
        seen.inventoryDigest = inventory?.digest.hex ?? ""
        seen.configurationDigest = RecordFile.digest(folders.configuration(name) + "/server.yaml")
        seen.wallClock = Int64(Clock.wall())
        seen.file = claims.fileState()
        seen.inventoryGeneration = inventory?.generation ?? 0
        seen.voided = records.voidedTokens()
        seen.hadLedger = !seen.voided.isEmpty
        seen.authorities = holder.authorities()
        certificates.describe(&seen)
        audit.describe(&seen)
        program.describe(&seen)
        keeper.identity.describe(&seen)
        revocations.describe(&seen)
        drift.compare(wanted, &seen)
        return seen
    }

    /// At a start: a host that is no longer a member, according to its own ledger, must not run one.
    package func recover() {
        // A ledger that cannot be read does not stop a running server; the steps report what is wrong with it.
        guard let ledger = try? records.ledger(), ledger.state == .active,
            !ledger.members.contains(where: { $0.name == keeper.host.name })
        else { return }
        // Even if this cannot be recorded, the host is still not a member.
        try? audit.add(step: "recover", phase: "intent", "\(keeper.host.name) is not a member: its server was stopped and masked")
        do throws(BackendError) { try server.standDown() } catch { Output.error("covey agent: \(name): \(error)\n") }
    }
}

/// Looks after one side of a cluster on this host. A part has no state of its own.
protocol ClusterPart {
    var hosted: HostedCluster { get }
}

extension ClusterPart {
    var cluster: String { hosted.name }
    var keeper: HostKeeper { hosted.keeper }
    var folders: AgentFolders { keeper.folders }
    var host: HostRecord { keeper.host }
    var backend: any ServiceBackend { keeper.backend }
    var now: Int64 { keeper.now }

    func tell(_ event: HostEvent) { event.tell(on: host.name, of: cluster) }
    func perform<Value, Failure: Error>(_ body: () throws(Failure) -> Value) throws(GRPCStatus) -> Value { try keeper.perform(body) }
}

/// Reads a file that may be missing; it then counts as empty.
enum RecordFile {
    static func text(_ path: String) -> String {
        (try? FileSystem.read(path)).map { String(decoding: $0, as: UTF8.self) } ?? ""
    }

    static func digest(_ path: String) -> String {
        (try? FileSystem.read(path)).map { Hexadecimal.encode(SHA256Digest.hash($0)) } ?? ""
    }
}
