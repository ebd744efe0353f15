// The host's current enrollment, and the rules for replacing it with that of another cluster.

import AgentProtocol
import Host
import Linux
import Rules
import Systemd

struct EnrolledHost {
    let machine: Machine

    /// Nil if the host was never enrolled.
    init?(_ directories: AgentPaths) throws {
        guard let host = try HostRecord(in: directories, on: LinuxDisk()) else { return nil }
        let usesSystemd = SystemdDBusClient.isPresent && directories.root.isEmpty
        let backend: any ServiceBackend =
            try usesSystemd ? SystemdBackend(AdoptedUnitRegistry(directories, on: LinuxDisk())) : ProcessBackend(directories, binary: "")
        machine = Machine(directories, host, backend, .linux(usesSystemd: usesSystemd))
    }

    /// Nil if the host has none.
    func storedRecord() throws -> ClusterRecord? {
        let bytes = try FileSystem.readIfExists(machine.paths.record) ?? FileSystem.readIfExists(machine.paths.recordCopy)
        return try bytes.map { try ClusterRecord(payload: AgentPB.SignedRecord(decoding: $0).payload) }
    }

    /// With the record, the agent also finds the other hosts, and learns of later revocations from them.
    func adopt(_ trust: AgentPB.InitialTrust) throws {
        let files = [machine.paths.record, machine.paths.recordCopy]
        guard try !files.contains(where: FileSystem.entryExists) else { return }
        try RevocationLists(machine).writeAgentList(trust.revoked)
        guard !trust.record.isEmpty else { return }
        // The agent restores the other copy, and derives its files from it.
        try FileSystem.makeDirectories(machine.paths.records, mode: 0o700)
        try FileSystem.write(trust.record, to: machine.paths.record, mode: 0o600)
    }

    /// Throws unless the host is known to have neither member data nor a running server.
    func checkHasNoMember(to action: String = "be released to another cluster", otherwise advice: String = "") throws {
        machine.recordState = .success(machine.renderedInventory == nil ? try storedRecord() : nil)
        let (data, state) = (MemberData(machine).read(), try machine.unit().active)
        guard data.state != .absent || !["inactive", "failed"].contains(state) else { return }
        let what =
            data.state == .present
            ? "member data" : data.state == .absent ? "a running server" : "data that cannot be read (\(data.reason))"
        throw JoinCommand.Refusal(
            description: "this host has \(what) of cluster \(machine.cluster) (\(machine.host.uid)), so it cannot \(action). "
                + "Nothing was changed. Check the host's address in the inventory\(advice)")
    }

    /// The CA bundle that the member trusts; nil if it has none.
    func trustedCAs(_ role: CARole) throws -> String? {
        try FileSystem.readIfExists("\(machine.paths.tls)/\(role.bundle)").map { String(decoding: $0, as: UTF8.self) }
    }

    /// For a machine that was copied from another host. Its data stays until a confirmed plan quarantines it.
    func discardCopiedMember() throws {
        let paths = machine.paths
        try machine.backend.stop(machine.cluster)
        try machine.backend.setEnabled(machine.cluster, false)
        try machine.backend.setBackupWorkerRunning(machine.cluster, false)
        let keys = try FileSystem.namesIfExists(in: paths.configuration).filter { $0.hasPrefix("tls") }.map {
            "\(paths.configuration)/\($0)"
        }
        for path in keys + [paths.client, paths.intermediatesDirectory, paths.backupSigner, paths.configuration + "/server.yaml"]
        where try FileSystem.entryExists(path) { try FileSystem.removeTree(path) }
    }

    /// Renames the files that belong to the old cluster, because the new one may have the same name.
    func moveStateAside() throws {
        let paths = machine.paths
        let files = [
            paths.records, paths.recordCopy, paths.ledgerCopy, paths.inventory, paths.tls, paths.encryptedCAs, paths.intermediatesDirectory,
            paths.revokedIdentities, paths.backupSigner,
        ]
        for path in files where try FileSystem.entryExists(path) {
            try machine.move(path, to: machine.disk.unusedPath(machine.now) { "\(path).released-\($0)" })
        }
    }
}
