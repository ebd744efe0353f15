// Writes all files from which this host's member is started, as the inventory and the membership define them.

import AgentProtocol
import Host
import IO
import Inventory
import Protobuf
import Rules

extension AgentPB.RenderRequest: StepRequest {}

struct RenderFilesStep: SynchronousStep {
    static let method = RPC.Agent.render
    static let allowsAgents = true
    static let scope = StepScope.files
    static func name(_ request: AgentPB.RenderRequest) -> String { "render" }

    private let request: AuthorizedRequest<AgentPB.RenderRequest>
    let host: ManagedHost
    private(set) var isChanged = false

    init(_ request: AuthorizedRequest<AgentPB.RenderRequest>, _ host: ManagedHost) {
        (self.request, self.host) = (request, host)
    }

    mutating func act() throws(AgentError) -> String {
        let (inventory, me) = (request.inventory, try machine.entry(in: request.inventory))
        guard let ledger = request.step.record.membership else {
            throw AgentError(.refused, "\(machine.name) has nothing to render: \(machine.cluster) has no members")
        }
        if machine.renderedInventory?.digest != inventory.digest,
            let conflict = try machine.perform({
                try OtherClusters(than: machine.paths.agent, on: machine.disk).conflict(with: inventory, me)
            })
        {
            throw AgentError(.refused, "\(machine.name): \(conflict)")
        }
        try checkEngine(inventory)
        try host.adoptedUnit.change(to: isMember(ledger) ? inventory.adoptedUnit(of: me.name) : nil)
        try RevocationLists(machine).write(request.step.record)
        let ofServer = try host.files.rendered(inventory, me, ledger, forNextStart: true)
        try host.files.checkSettings(inventory, ofServer, forNextStart: true)
        let unit = try machine.unit()
        // This must come first, because afterwards the files no longer have the running server's settings.
        host.server.recordRunningSettings(unit, ofServer)
        if ledger.state == .pending || ledger.isClosed { try BootstrapAllowlistFile(machine).close(inventory) }
        var changed: [String] = []
        for file in [RenderedFile(path: machine.paths.inventory, text: request.step.record.target.text)] + ofServer
        where try host.files.writeIfChanged(file) { changed.append(file.path) }
        if !ofServer.isEmpty { changed += try host.drift.moveOverridingUnitsAside() + FilePermissionCheck(machine).repair(ofServer) }
        let unmasked = try host.drift.unmaskHelperUnits()
        changed += unmasked
        if try machine.exists(machine.paths.tls) { try host.generations.linkClientFiles() }
        machine.crashPoint("render/written")
        try host.files.createDataDirectories(inventory)
        try reload(changed)
        if !unmasked.isEmpty, unit.isEnabled { try machine.perform { try machine.backend.setHealthTimerEnabled(machine.cluster, true) } }
        try BootstrapAllowlistFile(machine).open(ledger)
        isChanged = !changed.isEmpty
        return "\(host.files.identity(ledger).state.rawValue), \(changed.isEmpty ? "unchanged" : "\(changed.count) files")"
    }

    private func isMember(_ ledger: Ledger) -> Bool { ledger.members.contains { $0.name == machine.name } }

    private func checkEngine(_ inventory: Inventory) throws(AgentError) {
        let isForeign = inventory.adoptedUnit(of: machine.name) != nil
        if !isForeign, host.memberRelease.activeRelease() == nil, let binary = inventory.installedBinary {
            try host.checks.checkEngine(binary)
        }
        guard try !machine.entry(in: inventory).isMonitoredOnly else { return }
        let made = try machine.perform { try DataDirectoryFormat.engine(machine.paths.data(inventory), on: machine.disk) }
        guard made.isEmpty || made == inventory.engine.name else {
            throw AgentError(
                .refused,
                "the data on \(machine.name) was written by engine \(made); \(inventory.engine.name) cannot be started on it")
        }
    }

    /// systemd then runs its generators and reads all units again, which is much work for a host. A new list of members does not
    /// need it.
    private func reload(_ changed: [String]) throws(AgentError) {
        let isOfUnits = changed.contains { $0.hasPrefix(machine.paths.root + "/etc/systemd/") }
        try machine.perform { () throws(SupervisorError) in
            let isStale = try machine.backend.needsReload(machine.cluster)
            if isOfUnits || isStale { try machine.backend.reload() }
        }
    }
}
