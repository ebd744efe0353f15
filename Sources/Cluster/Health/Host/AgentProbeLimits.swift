// Limits what another agent can make this host probe. An inventory on this host must name the binary, the directory or the address.

import AgentProtocol
import Inventory
import Rules

package struct AgentProbeLimits {
    private let machine: Machine

    package init(_ machine: Machine) { self.machine = machine }

    private var inventories: [Inventory] {
        machine.inventoryFile?.reloadIfChanged()
        let documents = [machine.inventoryFile?.document, machine.knownRecord?.inventory, machine.knownRecord?.target]
        return documents.compactMap { $0?.inventory }
    }

    package func check(_ request: AgentPB.DescribeRequest, by caller: Principal) throws(AgentError) {
        guard !caller.isOperator else { return }
        guard request.binary.isEmpty || inventories.contains(where: { $0.installedBinary == request.binary }) else {
            throw machine.denied("\(caller) may not probe the binary \(request.binary.reported): no inventory on this host names it")
        }
        guard request.dataDirectory.isEmpty || inventories.contains(where: { $0.dataDirectory == request.dataDirectory }) else {
            throw machine.denied(
                "\(caller) may not probe the directory \(request.dataDirectory.reported): no inventory on this host names it")
        }
    }

    package func check(_ targets: [AgentPB.ProbeTarget], by caller: Principal) throws(AgentError) {
        let addresses = Set(inventories.flatMap(\.hosts).flatMap { [$0.address, $0.peerAddress] })
        guard !caller.isOperator, let outsider = targets.first(where: { !addresses.contains($0.address) }) else { return }
        throw machine.denied("\(outsider.address.reported) is not in any inventory on this host")
    }
}
