// Detects another process on a port of a server that is not running. A new member on this host could not start either.

import Glibc
import Inventory
import Linux
import Rules

enum PortCheck: HostHealthCheck {
    static func evaluate(_ member: HealthCheckContext, _ machine: Machine) throws(SystemError) -> HealthFinding? {
        // The server of an adopted unit may be a container that outlives it.
        guard member.unit.mainProcess == 0, let inventory = member.inventory, inventory.adoptedUnit(of: machine.name) == nil,
            var host = inventory.hosts.first(where: { $0.name == machine.name })
        else { return nil }
        // After a move, the next server will listen at the new address.
        host.address = machine.host.address
        for (address, port) in ListenAddresses(of: host, in: inventory).listeners {
            do throws(SystemError) { try machine.environment.network.checkCanListen(address, port) } catch {
                // The server itself may have been started in the meantime.
                guard error.code == EADDRINUSE, (try? machine.unit().mainProcess) == 0 else { continue }
                return HealthFinding(
                    problem: .portInUse, evidence: "its server cannot start until the process that listens on port \(port) is stopped")
            }
        }
        return nil
    }
}
