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

struct RenderFilesStep: SynchronousStep {
    static let method = RPC.Agent.render
    static let allowsCoordinators = true
    static func name(_ request: AgentPB.RenderRequest) -> String { "render" }

    private let request: AuthorizedRequest<AgentPB.RenderRequest>
    private let host: HostState
    private let hosted: HostedCluster
    private(set) var isChanged = false

    init(_ request: AuthorizedRequest<AgentPB.RenderRequest>, _ host: HostState) {
        (self.request, self.host, hosted) = (request, host, host.cluster(request.cluster))
    }

    static func check(
        _ request: AgentPB.RenderRequest, coordinatedBy file: InventoryWatcher.Content, _ host: HostState
    ) throws(GRPCStatus) {
        guard file.isSame(as: request.inventory) else {
            throw host.denied("this host's inventory file differs from the one in the request")
        }
    }

    mutating func act() throws(GRPCStatus) -> String {
        let (inventory, me) = try requestedInventory()
        guard let ledger = try hosted.records.ledger() else {
            throw GRPCStatus(.failedPrecondition, "\(host.host.name) has no membership ledger for \(request.cluster)")
        }
        try checkEngine(inventory)
        try hosted.adoptedUnit.change(to: isMember(ledger) ? inventory.adoptedUnit(of: me.name) : nil)
        try hosted.files.makeDirectory()
        try hosted.revocations.write()
        let ofServer = try hosted.files.rendered(inventory, me, ledger, forNextStart: true)
        try hosted.files.checkSettings(inventory, ofServer)
        let unit = try host.perform { () throws(SupervisorError) in try host.backend.state(request.cluster) }
        // Must come first: after a crash the files no longer say with which settings the server runs.
        hosted.server.recordRunningSettings(unit, ofServer)
        if ledger.state == .pending || ledger.isClosed { try hosted.admission.close(inventory) }
        var changed: [String] = []
        for file in [RenderedFile(path: host.directories.inventory(request.cluster), text: request.inventory)] + ofServer
        where try hosted.files.writeIfChanged(file) { changed.append(file.path) }
        if !ofServer.isEmpty { changed += try hosted.drift.moveOverridingUnitsAside() + hosted.permissions.repair(ofServer) }
        if try host.exists(host.directories.tls(request.cluster)) { try hosted.generations.linkClientFiles() }
        host.crashPoint("render/written")
        try hosted.files.createDataDirectories(inventory)
        try reload(changed)
        hosted.admission.open(ledger)
        isChanged = !changed.isEmpty
        return "\(hosted.files.identity(ledger).state.rawValue), \(changed.isEmpty ? "unchanged" : "\(changed.count) files")"
    }

    private func requestedInventory() throws(GRPCStatus) -> (Inventory, Inventory.Host) {
        let inventory: Inventory
        do throws(InventoryFile.Failure) { inventory = try InventoryFile.parse(Array(request.inventory.utf8), "inventory").inventory } catch
        {
            throw GRPCStatus(.invalidArgument, error.description)
        }
        guard inventory.name == request.cluster, request.host == host.host.name,
            let me = inventory.hosts.first(where: { $0.name == host.host.name })
        else { throw GRPCStatus(.failedPrecondition, "this host (\(host.host.name)) is not in the inventory") }
        return (inventory, me)
    }

    private func isMember(_ ledger: Ledger) -> Bool { ledger.members.contains { $0.name == host.host.name } }

    private func checkEngine(_ inventory: Inventory) throws(GRPCStatus) {
        let isForeign = inventory.adoptedUnit(of: host.host.name) != nil
        if !isForeign, hosted.memberRelease.activeRelease() == nil, let binary = inventory.installedBinary {
            try host.checks.checkEngine(binary)
        }
        let made = try host.perform { try DataDirectoryFormat.engine(host.directories.data(inventory.name, inventory)) }
        guard made.isEmpty || made == inventory.engine.name else {
            throw GRPCStatus(
                .failedPrecondition,
                "the data on \(host.host.name) was written by engine \(made); \(inventory.engine.name) cannot be started on it")
        }
    }

    /// systemd then runs its generators and reads all units again, which is much work for a host. A new list of members does not
    /// need it.
    private func reload(_ changed: [String]) throws(GRPCStatus) {
        let isOfUnits = changed.contains { $0.hasPrefix(host.directories.root + "/etc/systemd/") }
        try host.perform { () throws(SupervisorError) in
            let isStale = try host.backend.needsReload(request.cluster)
            if isOfUnits || isStale { try host.backend.reload() }
        }
    }
}
