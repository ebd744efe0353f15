// A rotation of a member CA that this machine has made, and that a rollback of all hosts has undone (ADR 52). Applications already have
// certificates from the new CA, so the members return to that one instead of getting a third.

import AgentProtocol
import Crypto
import Inventory
import Operations
import Primitives
import Rules

package struct UndoneRotation: Sendable {
    let role: CARole
    private let store: CAStore
    /// The CAs that members trust although the record has distrusted them.
    let distrusted: [Certificate]

    package static func find(in directory: StateDirectory, _ view: ClusterView) throws(OperationError) -> [UndoneRotation] {
        guard let record = view.record, let members = record.activeMembership?.members else { return [] }
        let inventory = record.inventory.inventory
        var found: [UndoneRotation] = []
        for role in CARole.allCases where CARotationProcedure.obstacle(CAKind(role), inventory) == nil {
            let store = try CARotationProcedure.store(CAKind(role), in: directory)
            let bundles = members.compactMap { view.agents[$0.name] }.map { role == .client ? $0.clientTrustDigests : $0.peerTrustDigests }
            let retired: [Certificate]
            do { retired = try store.retired() } catch { throw OperationError(error) }
            let distrusted = retired.filter { ca in
                record.distrustedCAs.contains(ca.digest) && bundles.isMajority { $0.contains(ca.digest) }
            }

            let known = Set((store.all + distrusted).map(\.digest))
            let lacksCurrent = bundles.isMajority { !$0.isEmpty && !$0.contains(store.current.digest) }
            guard lacksCurrent || !distrusted.isEmpty, bundles.isMajority(known.isSuperset) else { continue }
            found.append(UndoneRotation(role: role, store: store, distrusted: distrusted))
        }
        return found
    }

    /// The members' certificates are all replaced at once, because each then stops trusting the others' old ones.
    static func redo(_ rotations: [UndoneRotation], _ operation: OpenOperation) async throws(OperationError) {
        let members = operation.record.membership?.members.map(\.name) ?? []
        let provisioner = CertificateProvisioner(operation)
        func trust(_ bundle: (UndoneRotation) -> [UInt8]) async throws(OperationError) {
            for rotation in rotations {
                for host in members { try await provisioner.trust(bundle(rotation), for: CAKind(rotation.role), on: host) }
            }
            // etcd reads its CA bundles only when it starts.
            if operation.inventory.engine.binary != nil { try await MemberRestarter(operation).roll(Set(members), into: .unchanged) }
        }

        try await operation.commit { record in
            for rotation in rotations {
                for old in rotation.distrusted { record.replaceCA(rotation.role.rawValue, old.pem, with: rotation.store.current.pem) }
            }
        }
        try await trust { $0.store.bundle + $0.distrusted.flatMap(\.pem) }
        try await provisioner.provision(members, isForced: true)
        try await trust(\.store.bundle)
    }
}

extension Certificate {
    fileprivate var digest: String { Hexadecimal.encode(fingerprint) }
}
