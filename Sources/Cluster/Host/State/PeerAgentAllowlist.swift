// Decides which other agents this host trusts, and what they may ask. A certificate proves who an agent is, but not that it still
// belongs to the cluster. That follows from the inventories on this host: the file put there, those in effect, and that of a
// current operation.
//
// Agents may only look. They cannot make this host run a program or read a folder of their choice: an inventory on this very host
// must name it.

import GRPC
import Glibc
import Inventory
import Linux
import Operations
import Planner
import Protobuf

package struct PeerAgentAllowlist: HostStateComponent {
    unowned let hostState: HostState

    /// Empty on a host that was enrolled but has no inventory yet.
    private var knownInventories: [Inventory] {
        _ = hostState.hostInventory?.reloadIfChanged()
        var all: [Inventory] = hostState.hostInventory?.content.map { [$0.inventory] } ?? []
        for cluster in hostState.fileErrors.reporting(else: [], { try directories.subdirectories(of: directories.state) }) {
            if let inventory = hostState.storedInventory(cluster) { all.append(inventory) }
            guard let operation = hostState.lastOperation(cluster), operation.state == "open" else { continue }
            // An operation without an inventory (a pause) names nobody.
            if let file = try? InventoryFile.parse(Array(operation.inventory.utf8), "inventory") { all.append(file.inventory) }
        }
        return all
    }

    /// Operators are recognised by their authority, and agents by their host, as long as it is one of ours.
    package func authorize(_ caller: String) throws(GRPCStatus) {
        guard !HostState.isOperator(caller) else { return }
        let known = knownInventories
        guard known.isEmpty || known.contains(where: { $0.hosts.contains { AgentIdentity.commonName($0.name) == caller } }) else {
            throw GRPCStatus(.permissionDenied, "\(host.name): \(caller) is not, or is no longer, in any inventory on this host")
        }
    }

    package func describe(_ request: AgentPB.DescribeRequest, by caller: String) throws(GRPCStatus) -> AgentPB.DescribeResponse {
        if !HostState.isOperator(caller) {
            let known = knownInventories
            guard request.binary.isEmpty || known.contains(where: { $0.installedBinary == request.binary }) else {
                throw GRPCStatus(
                    .permissionDenied,
                    "\(host.name): \(caller) may not probe the binary \(request.binary): no inventory on this host names it")
            }
            guard request.dataDirectory.isEmpty || known.contains(where: { $0.dataDirectory == request.dataDirectory }) else {
                throw GRPCStatus(
                    .permissionDenied,
                    "\(host.name): \(caller) may not probe the directory \(request.dataDirectory): no inventory on this host "
                        + "names it")
            }
        }
        return try hostState.checks.describe(request)
    }

    /// Handshakes are made in this host's name, so others cannot choose arbitrary targets.
    package func authorize(_ targets: [AgentPB.ProbeTarget], by caller: String) throws(GRPCStatus) {
        try authorize(caller)
        guard !HostState.isOperator(caller) else { return }
        let addresses = Set(knownInventories.flatMap { $0.hosts.map(\.address) })
        guard let outsider = targets.first(where: { !addresses.contains($0.address) }) else { return }
        throw GRPCStatus(.permissionDenied, "\(host.name): \(outsider.address) is not in any inventory on this host")
    }
}
