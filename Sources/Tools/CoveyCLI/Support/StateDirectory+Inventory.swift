// Matches inventory files with state directories by UID, because two clusters may have the same name.

import Advice
import AgentProtocol
import Crypto
import IO
import Inventory
import Linux
import Operations
import Primitives
import Rules

extension StateDirectory {
    init(_ base: String, of inventory: Inventory) throws(OperationError) {
        do { try self.init(base, cluster: inventory.name, uid: inventory.uid) } catch { throw OperationError(error) }
    }

    /// The inventory's UID. Throws, with advice, if it has none.
    func uid(of file: InventoryFile) throws(OperationError) -> String {
        guard let uid = file.inventory.uid else { throw missingUID(in: file) }
        return uid
    }

    /// Throws if an inventory without a UID would use the CAs and certificates of a cluster that has one.
    func checkOwner(_ file: InventoryFile) throws(OperationError) {
        if uid != nil, file.inventory.uid == nil { throw missingUID(in: file) }
    }

    /// The hosts of the voters in the newest record that this machine knows; without one, the inventory's voters.
    func memberHosts(_ file: InventoryFile) throws(OperationError) -> [Inventory.Host] {
        try checkOwner(file)
        guard file.inventory.uid != nil, let record = try OperatorFiles(inventoryPath: file.path, directory: self).knownRecord(),
            let membership = record.activeMembership
        else { return file.inventory.voters }
        let voters = record.hosts.filter { host in membership.voters.contains { $0.name == host.name } }
        guard Set(voters.map(\.address)).isDisjoint(with: file.inventory.hosts.map(\.address)) else { return voters }
        throw OperationError(
            .refused,
            text: "HOSTS: cluster \(record.uid) was last seen on \(voters.map(\.address).joined(separator: ", ")), which \(file.path) "
                + "does not list. The file may be a copy that has kept the UID.\nSee: \(Remedy.show(.status).command(file: file.path))")
    }

    /// Nil unless a rotation for a compromise has left this machine with incomplete CAs, which it must not pass on.
    func exclusionNotice() throws(OperationError) -> String? {
        guard ClusterCAs.areOnThisMachine(self), let record = try knownRecord() else { return nil }
        do { return try SharedCAs(self).exclusionNotice(record.content) } catch { throw OperationError(error) }
    }

    /// Nil unless a rotation has left this machine out, or the members no longer trust any CA that it knows for its client certificate.
    func outdatedAccessNotice(_ record: VerifiedRecord?, file: String) throws(OperationError) -> String? {
        if let notice = try exclusionNotice() { return notice }
        // Whatever needs the file reports why it is unreadable.
        guard let record, let cas = try? Certificate.load(client + "/ca.crt"),
            cas.allSatisfy({ record.distrustedCAs.contains(Hexadecimal.encode($0.fingerprint)) })
        else { return nil }
        let remedy: Remedy = ClusterCAs.areOnThisMachine(self) ? .pull : .requestGrant(name: ClusterCAs.grantedName(self))
        return
            "the client CA was rotated, so the members reject this machine's certificate. To get a new one: \(remedy.command(file: file))"
    }

    /// The hosts whose agents have a certificate from a CA that this machine has rotated away, as they do after a rollback. Throws if
    /// they are not the hosts that this machine manages, because an original that has outlived its successor's rotation looks the same.
    func hostsWithRetiredCA(_ file: InventoryFile) throws(OperationError) -> [String] {
        guard ClusterCAs.areOnThisMachine(self) else { return [] }
        do {
            let retired = try CAStore(pki, .agent).retired()
            guard !retired.isEmpty else { return [] }
            let hosts = try agentsOfOtherCAs(file.inventory).filter { $0.value.isIssued(by: retired) }.keys.sorted()
            guard !hosts.isEmpty, let record = try OperatorFiles(inventoryPath: file.path, directory: self).knownRecord(),
                case let managed = record.inventory.inventory.voters.map(\.address),
                Set(managed).isDisjoint(with: file.inventory.hosts.map(\.address))
            else { return hosts }
            throw OperationError(
                .refused,
                text: "HOSTS: \(hosts.joined(separator: ", ")) run this cluster with an earlier agent CA, but this state directory manages "
                    + "the one on \(managed.joined(separator: ", ")).\nStop one of the two, because they write to the same backups. "
                    + "To manage the earlier one, import a recovery kit from its time into another state directory.")
        } catch { throw OperationError(error) }
    }

    /// By host, the certificates of this cluster's agents that this machine's agent CAs have not issued.
    func agentsOfOtherCAs(_ inventory: Inventory) throws -> [String: Certificate] {
        let trusted = try CAStore(pki, .agent).all
        let probe = HandshakeProbe(trustedCA: "", certificate: "", key: "", limit: 2_000_000_000, usesHTTP2: true, verifies: false)
        let shown = try inventory.hosts.mapOnThreads { host in
            // A host that does not respond shows no CA.
            try? probe.handshake(host.address, host.instance.agentPort, name: host.name, confirmed: false)
        }.values()
        let certificates = Dictionary(zip(inventory.hosts.map(\.name), shown)) { first, _ in first }.compactMapValues(\.self)
        return certificates.filter { $0.value.clusterUID == inventory.uid && !$0.value.isIssued(by: trusted) }
    }

    func missingUID(in file: InventoryFile) -> OperationError {
        let name = file.inventory.name
        guard let pinned = uid else {
            let enroll = Remedy.enroll(host: nil).command(file: file.path)
            return OperationError(
                .refused,
                text: "\(file.path) has no metadata.uid, and this machine has not enrolled the hosts of \(name).\nFor a new cluster, "
                    + "run: \(enroll)\nFor an existing cluster, use its inventory, or: \(Remedy.importRecoveryKit())")
        }
        return OperationError(
            .refused,
            text: "\(file.path) has no metadata.uid, and \(root) belongs to an existing cluster named \(name).\n"
                + "If the file describes that cluster, add `uid: \(pinned)` under metadata. For a new cluster, add "
                + "`uid: \(ClusterCommand.newUID())`.")
    }
}

extension Certificate {
    fileprivate func isIssued(by cas: [Certificate]) -> Bool {
        CertificateChainVerifier.verificationError([self], trusted: cas, usages: [.client], at: nil) == nil
    }
}
