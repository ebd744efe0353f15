// The directories of successive certificates, and the link to the one in use. A rename switches the link.

import Glibc
import Linux
import Primitives
import Rules

package struct CertificateGenerations {
    private let machine: Machine

    package init(_ machine: Machine) { self.machine = machine }

    package func removeOld() {
        let directory = machine.paths.configuration
        machine.fileErrors.reporting {
            let current = try machine.disk.linkTarget(machine.paths.tls)
            for name in TLSGenerations.old(try machine.disk.namesIfExists(in: directory), current: current, now: machine.now) {
                machine.fileErrors.reporting { try remove("\(directory)/\(name)") }
            }
        }
    }

    /// Removes a member's keys and certificates that nothing uses any more.
    package func remove(_ directory: String) throws(AgentError) {
        invariant(directory.hasPrefix(machine.paths.configuration + "/"), "only certificates are ever deleted")
        try machine.perform { try machine.disk.removeTree(directory) }
    }

    /// Readers see the old files or the new ones, never half of each.
    package func activate(_ name: String, from next: String) throws(AgentError) {
        try machine.perform { try machine.disk.rename(next, to: "\(machine.paths.configuration)/\(name)") }
        try machine.pointLink(machine.paths.tls, to: name)
    }

    /// The name contains the time of creation. Two attempts may fall in the same second, and contain the same certificates when
    /// others issue them.
    package func newGenerationName(_ serial: String) -> String {
        let made = TLSGenerations.made(machine.linkTarget(machine.paths.tls)) ?? 0
        let moment = machine.disk.unusedTimestamp(max(machine.now, made + 1)) {
            ["\(machine.paths.configuration)/\(TLSGenerations.name(made: $0, serial))"]
        }
        return TLSGenerations.name(made: moment, serial)
    }

    /// Creates the links through which the agent, the backup worker and `covey status` find their client certificate.
    package func linkClientFiles() throws(AgentError) {
        // A cluster without client TLS has no client certificate.
        guard try machine.exists(machine.paths.tls + "/client.crt") else { return }
        let directory = machine.paths.client
        try machine.perform { () throws(SystemError) in try machine.disk.makeDirectories(directory, mode: 0o750) }
        try restrict(directory, mode: 0o750)
        for (name, target) in [("ca.crt", "client-ca.crt"), ("client.crt", "client.crt"), ("client.key", "client.key")]
        where !machine.disk.isAccessible("\(directory)/\(name)") {
            try machine.pointLink("\(directory)/\(name)", to: "../tls/\(target)")
        }
    }

    /// Lets the server's group read the keys. Root keeps them, so that the server's user cannot replace anything in the directory.
    package func shareWithServer(_ directory: String) throws(AgentError) {
        try restrict(directory, mode: 0o750)
        for name in try machine.perform({ try machine.disk.names(in: directory) }) where name.hasSuffix(".key") {
            try restrict("\(directory)/\(name)", mode: 0o640)
        }
    }

    private func restrict(_ path: String, mode: UInt32) throws(AgentError) {
        guard let owner = try machine.serverAccount?.require() else { return }
        try machine.perform {
            try machine.disk.setOwner(path, user: geteuid(), group: owner.group)
            try machine.disk.setMode(path, mode)
        }
    }
}
