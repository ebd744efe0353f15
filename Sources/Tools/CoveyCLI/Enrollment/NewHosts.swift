// What `covey apply` does before it plans: hosts that the inventory lists, and that have no agent yet, are installed and enrolled.

import Advice
import Crypto
import IO
import Inventory
import Linux
import Operations
import Rules

extension ClusterCommand {
    /// Returns whether a dry run has to stop because hosts are missing. `adding` are the spares that become members.
    func setUpNewHosts(adding: [String], removing: [String], isRecordFresh: Bool = false) throws -> Bool {
        // `covey up` enrolls its own hosts, and only the machine with the CA keys can enroll any.
        let isOperator = FileSystem.mayExist(ClusterCAs.operatorDirectory(directory) + "/agent.crt")
        guard inventory.supervisor == .systemd, ClusterCAs.areOnThisMachine(directory) || !isOperator else { return false }
        try directory.checkOwner(file)
        let record = isOperator ? try OperatorFiles(inventoryPath: file.path, directory: directory).knownRecord() : nil
        // A file or a name that the planner refuses must not change any host.
        guard (try? ChangePlanner.checkInventoryIsCurrent(inventory, record?.content)) != nil else { return false }
        let known = inventory.hosts.map(\.name) + (record?.membership?.members.map(\.name) ?? [])
        guard (adding + removing).allSatisfy(known.contains) else { return false }
        let issued = isOperator ? try IssuedCertificateIndex(directory.pki + "/issued").all(now: 0) + (record?.issued ?? []) : []
        func isNeeded(_ host: Inventory.Host) -> Bool { host.role == .voter || adding.contains(host.name) }
        func wasEnrolled(_ host: Inventory.Host) -> Bool { issued.contains { $0.owner == host.name } }
        // A member's host is never enrolled again unasked, and a spare that is down delays nothing.
        let candidates = inventory.hosts.filter { host in
            record?.membership?.member(named: host.name) == nil && (isNeeded(host) || !wasEnrolled(host))
        }
        if !candidates.isEmpty { SSHRouter.shared.prepare() }
        let missing = zip(candidates, try candidates.mapOnThreads { [uid = inventory.uid] in $0.hasAgent(copiedWithin: uid) }.values())
            .filter { !$0.1 }.map(\.0)
        // The file may still list a host that has been replaced or evicted since this machine last looked.
        if !missing.isEmpty, !isRecordFresh, let reader = try ClusterObserver(file, directory).reader() {
            _ = blockOn { await reader.observe(.hosts, policy: .probe) }
            return try reloaded().setUpNewHosts(adding: adding, removing: removing, isRecordFresh: true)
        }
        let required = missing.filter { isNeeded($0) && (!wasEnrolled($0) || record == nil) }.map(\.name)
        let optional = missing.map(\.name).filter { !required.contains($0) }
        guard !isDryRun else {
            if !missing.isEmpty { TerminalOutput.data("Would install and enroll: \((required + optional).joined(separator: ", "))\n") }
            if !required.isEmpty { TerminalOutput.data("The plan needs their agents. To set up only those: \(Remedy.enroll(host: nil))\n") }
            return !required.isEmpty
        }
        // Without the CAs, hosts that have agents belong to a cluster that this machine cannot manage, which the enrollment reports.
        if !required.isEmpty { try enroll(required) }
        guard !optional.isEmpty, isOperator || !required.isEmpty else { return false }
        do { try reloaded().enroll(optional) } catch {
            ProgressLog(inventory).log("! continuing without \(optional.joined(separator: ", ")): \(OperationError(error).text)")
        }
        return false
    }
}

extension Inventory.Host {
    /// Any agent counts, because one of another cluster must not be touched either, except that of another host of cluster `uid`.
    func hasAgent(copiedWithin uid: String? = nil) -> Bool {
        let probe = HandshakeProbe(trustedCA: "", certificate: "", key: "", limit: 2_000_000_000, usesHTTP2: true, verifies: false)
        do throws(HandshakeProbe.Failure) {
            let shown = try probe.handshake(address, instance.agentPort, name: address, confirmed: false)
            return uid == nil || shown.clusterUID != uid || shown.commonName == AgentIdentity.commonName(name)
        } catch {
            // The enrollment looks at the host itself, and refuses one that belongs elsewhere.
            return false
        }
    }
}
