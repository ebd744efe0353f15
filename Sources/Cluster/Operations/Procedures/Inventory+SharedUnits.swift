// Members whose service runs more than them (static pods of the kubelet, k0s) are looked after and never stopped. What would have to stop
// one is refused before it is begun.

import AgentAPI
import Inventory

extension Inventory {
    package func refuseToStop(_ names: some Sequence<String>) throws(OperationError) {
        let wanted = Set(names)
        guard engine.binary != nil, let host = hosts.first(where: { wanted.contains($0.name) && $0.isMonitoredOnly }) else { return }
        throw OperationError(
            code: 3,
            text: "\(host.name) runs under \(host.unit ?? ""), which also runs other workloads. Covey monitors such a member but "
                + "never stops it (see docs/how-to/kubernetes.md). Nothing was changed.")
    }
}
