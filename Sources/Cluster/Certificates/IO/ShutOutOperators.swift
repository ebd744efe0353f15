// Ends grants whose CA has been replaced, so that the record lists nobody who has no access, and everybody who has some.

import AgentProtocol
import Inventory
import Primitives
import Rules

package struct ShutOutOperators: Sendable {
    private let certificates: [AgentPB.IssuedCertificate]
    /// A full operator who loses the agents keeps the keys of the members' CAs.
    private let keptCAs: [AgentPB.ExposedCA]

    package init(_ certificates: [AgentPB.IssuedCertificate], in directory: StateDirectory, _ inventory: Inventory) throws {
        self.certificates = certificates
        let holders = Set(certificates.filter { $0.ca == CAKind.agent.rawValue && $0.isOfFullOperator }.compactMap(\.operatorName)).sorted()
        let roles = holders.isEmpty ? [] : [CAKind.peer, .client].filter { CARotationProcedure.obstacle($0, inventory) == nil }
        keptCAs = try roles.flatMap { role in
            try CARotationProcedure.store(role, in: directory).all.flatMap { ca in
                holders.map { .init(holder: $0, role: role.rawValue, fingerprint: Hexadecimal.encode(ca.fingerprint)) }
            }
        }
    }

    package func apply(to record: inout ClusterRecord, now: Int64) {
        record.formerHolders = record.formerHolders.filter { !keptCAs.contains($0) } + keptCAs
        // A rotation of the client CA only supersedes certificates, and has restarted etcd by now.
        record.revoke(certificates, now: now, endsAccess: certificates.contains { $0.ca == CAKind.agent.rawValue })
    }
}
