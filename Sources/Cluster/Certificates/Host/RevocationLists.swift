// The revocation lists for the agent's port and for the member, derived from the cluster record. Servers look certificates up by serial
// number and do not check who signed a list, so each host signs its own.

import AgentProtocol
import Crypto
import Inventory
import Linux
import Primitives
import Rules

package struct RevocationLists {
    private static let validitySeconds: Int64 = 10 * 365 * 86_400
    private static let randomSerialDigitsMin = 16
    private let machine: Machine

    package init(_ machine: Machine) { self.machine = machine }

    /// Empty lists are written too, because a server does not start without its list.
    package func write(_ record: ClusterRecord) throws(AgentError) {
        // Only a handshake checks the expiry, whereas these lists also end open connections. Those of applications stay, as with etcd.
        let expired = record.issued.filter { $0.operatorName != nil && $0.notAfter < machine.now }
        try write(record.revoked + expired)
    }

    private func write(_ revoked: [AgentPB.IssuedCertificate]) throws(AgentError) {
        try machine.makeConfigurationDirectory()
        let lists: [(CAKind, String)] = [
            (.agent, machine.paths.revokedIdentities), (.client, "\(machine.paths.configuration)/\(CertificateFiles.revokedClients)"),
            (.peer, "\(machine.paths.configuration)/\(CertificateFiles.revokedPeers)"),
        ]
        #if PLANTED_DEFECTS
            let revoked = revoked.filter { !PlantedDefect.revokeLeavesOnly.isPlanted || $0.ca == CAKind.agent.rawValue }
        #endif
        // Clients and peers may have the same CA. Only a short serial number, from a counter, can belong to two certificates.
        let shared = revoked.filter { $0.ca != CAKind.agent.rawValue && $0.serial.count >= Self.randomSerialDigitsMin }
        for (ca, path) in lists {
            try write((revoked.filter { $0.ca == ca.rawValue } + (ca == .agent ? [] : shared)).map(\.serial), to: path)
        }
    }

    /// Lets the agent open its port before it has a record. An existing list is kept, because the record may only be unreadable.
    package func createAgentListIfMissing() throws(AgentError) {
        if try !machine.exists(machine.paths.revokedIdentities) { try writeAgentList([]) }
    }

    /// Applies until the host has a record.
    package func writeAgentList(_ serials: [String]) throws(AgentError) { try write(serials, to: machine.paths.revokedIdentities) }

    private func write(_ serials: [String], to path: String) throws(AgentError) {
        let (serials, now) = (Array(Set(serials.compactMap { Hexadecimal.decode($0) })), machine.now)
        // A list that cannot be read is replaced.
        let stored = bestEffort { try RevocationList(machine.disk.read(path)) }
        if let list = stored, list.count == serials.count, serials.allSatisfy(list.contains) { return }
        let list = try machine.perform {
            try machine.disk.makeDirectories(FileSystem.parent(of: path))
            return try CertificateAuthority.create(name: "revoked here", now: now, validitySeconds: Self.validitySeconds)
                .revoke(serials, number: UInt64(clamping: now), now: now, validitySeconds: Self.validitySeconds)
        }
        try machine.write(list.der, to: path, mode: 0o644)
    }
}
