// For the programs on a host that cannot read the agent's identity.

import Inventory
import Linux

extension Inventory {
    /// Lets this process reach the ports of the host that it runs on, even if that is behind NAT.
    package func routeToOwnPorts(of name: String) {
        guard let host = hosts.first(where: { $0.name == name }), let local = ListenAddresses(of: host, in: self).behindNAT else { return }
        ConnectionRouting.use(OwnAddressRouter(host.address, to: AddressText.reaching(local)))
    }
}
