// Writes all files from which this host's member is started, as the inventory and the ledger define them.

import Crypto
import GRPC
import Host
import Inventory
import Linux
import Operations
import Planner
import Protobuf

extension AgentPB.RenderRequest: StepRequest {}

struct RenderFiles: HostStep {
    static let method = RPC.Agent.render
    static let isForConductors = true
    static func name(_ request: AgentPB.RenderRequest) -> String { "render" }

    private let order: Authorised<AgentPB.RenderRequest>
    private let host: HostKeeper
    private let hosted: HostedCluster
    private(set) var isChanged = false

    init(_ order: Authorised<AgentPB.RenderRequest>, _ host: HostKeeper) {
        (self.order, self.host, hosted) = (order, host, host.cluster(order.cluster))
    }

    static func check(
        _ request: AgentPB.RenderRequest, conductedBy file: HostInventory.Content, _ host: HostKeeper
    ) throws(GRPCStatus) {
        guard file.isSame(as: request.inventory) else {
            throw host.denied("this host's inventory file differs from the one in the request")
        }
    }

    mutating func act() throws(GRPCStatus) -> String {
        let (inventory, me) = try wanted()
        guard let ledger = try hosted.records.ledger() else {
            throw GRPCStatus(.failedPrecondition, "\(host.host.name) has no membership ledger for \(order.cluster)")
        }
        try checkEngine(inventory)
        try hosted.foreignUnit.change(to: isMember(ledger) ? inventory.foreignUnit(of: me.name) : nil)
        try hosted.files.makeFolder()
        try hosted.revocations.write()
        let ofServer = try hosted.files.rendered(inventory, me, ledger, forNextStart: true)
        try hosted.files.checkSettings(inventory, ofServer)
        let unit = try host.perform { () throws(BackendError) in try host.backend.state(order.cluster) }
        // Must come first: after a crash the files no longer say with which settings the server runs.
        hosted.server.noteRunning(unit, ofServer)
        if ledger.state == .pending || ledger.isClosed { try hosted.admission.close(inventory) }
        var changed: [String] = []
        for file in [RenderedFile(path: host.folders.inventory(order.cluster), text: order.inventory)] + ofServer
        where try hosted.files.put(file) { changed.append(file.path) }
        if !ofServer.isEmpty { changed += try hosted.drift.setUnitsAside() + hosted.permissions.mend(ofServer) }
        if FileSystem.exists(host.folders.tls(order.cluster)) { try hosted.generations.linkClientFiles() }
        host.crashPoint("render/written")
        try hosted.files.makeOwnFolders(inventory)
        try reload(changed)
        hosted.admission.open(ledger)
        isChanged = !changed.isEmpty
        return "\(hosted.files.identity(ledger).state.rawValue), \(changed.isEmpty ? "unchanged" : "\(changed.count) files")"
    }

    private func wanted() throws(GRPCStatus) -> (Inventory, Inventory.Host) {
        let inventory: Inventory
        do throws(InventoryFile.Failure) { inventory = try InventoryFile.parse(Array(order.inventory.utf8), "inventory").inventory } catch {
            throw GRPCStatus(.invalidArgument, error.description)
        }
        guard inventory.name == order.cluster, order.host == host.host.name,
            let me = inventory.hosts.first(where: { $0.name == host.host.name })
        else { throw GRPCStatus(.failedPrecondition, "this host (\(host.host.name)) is not in the inventory") }
        return (inventory, me)
    }

    private func isMember(_ ledger: Ledger) -> Bool { ledger.members.contains { $0.name == host.host.name } }

    private func checkEngine(_ inventory: Inventory) throws(GRPCStatus) {
        let isForeign = inventory.foreignUnit(of: host.host.name) != nil
        if !isForeign, hosted.program.activeSlot() == nil, let program = inventory.installedProgram { try host.checks.checkEngine(program) }
        let made = DataFolder.engine(host.folders.data(inventory.name, inventory))
        guard made.isEmpty || made == inventory.engine.name else {
            throw GRPCStatus(
                .failedPrecondition,
                "the data on \(host.host.name) was written by engine \(made); \(inventory.engine.name) cannot be started on it")
        }
    }

    /// systemd then runs its generators and reads all units again, which is much work for a host. A new list of members does not
    /// need it.
    private func reload(_ changed: [String]) throws(GRPCStatus) {
        let isOfUnits = changed.contains { $0.hasPrefix(host.folders.root + "/etc/systemd/") }
        try host.perform { () throws(BackendError) in
            let isStale = try host.backend.needsReload(order.cluster)
            if isOfUnits || isStale { try host.backend.reload() }
        }
    }
}
