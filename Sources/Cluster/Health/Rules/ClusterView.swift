// One observation of a cluster: the newest verified record, and what each host reports about itself. A conclusion about the cluster needs
// the record or the agreement of several hosts.

import Advice
import AgentProtocol
import Inventory

package struct ClusterView: Sendable {
    /// Nil if neither a host nor this machine has a valid one.
    package var record: VerifiedRecord?
    /// The agents that were asked.
    package var instance = AgentInstance.first
    /// The timelines of verified records that compete with `record`.
    package var forks: [AgentPB.Timeline] = []
    /// The highest ballot that is known to be genuine.
    package var highestBallot = AgentPB.Ballot()
    /// The sanitized reports of the hosts that responded.
    package var agents: [String: AgentPB.ObserveResponse] = [:]
    /// The reason, for each host that did not respond.
    package var unreachable: [String: String] = [:]
    /// The verified record of each host that has one.
    package var records: [String: VerifiedRecord] = [:]
    /// The reason, for each host whose record is not valid.
    package var invalidRecords: [String: String] = [:]
    /// The hosts whose records claim to be newer than the selected one, but have signatures that this machine cannot verify.
    package private(set) var hostsAhead: Set<String> = []
    package var members: [String: MemberView] = [:]
    /// The servers that have other IDs than the record has for their hosts. In `members`, they are down.
    package private(set) var unrecordedServers: [String: MemberView] = [:]
    /// According to the backup targets and to this machine.
    package private(set) var undoneAccessChanges = UndoneAccessChanges()
    /// The hosts that have found further grants or revocations in a backup target, in a record that cannot be verified.
    package private(set) var hostsWithUnverifiedChanges: [String] = []

    package init() {}

    package var ledger: Ledger? { record?.membership }

    /// Throws unless the cluster has been bootstrapped.
    package func activeMembership() throws(Refusal) -> Ledger {
        if let membership = record?.activeMembership { return membership }
        try checkRecordIsKnown()
        throw Refusal("CLUSTER", "the cluster does not exist yet", "Create it", .apply)
    }

    /// The size of the largest store; nil if no member has reported one. The quota limits what a lying host can claim.
    package var storeBytes: Int64? {
        guard let record, let largest = members.values.compactMap({ $0.facts?.storeBytes }).max() else { return nil }
        return min(largest, 2 * record.inventory.inventory.quotaBytes)
    }

    /// An agent has refused the caller's certificate. With TLS 1.3, the caller may see only that the agent closed without a greeting.
    package var isCallerRejected: Bool {
        unreachable.values.contains { reason in
            ["certificate", "server preface: EOF", "server preface: remote error"].contains { reason.contains($0) }
        }
    }

    /// Throws if the cluster may have a record that this view lacks.
    package func checkRecordIsKnown() throws(Refusal) {
        if agents.isEmpty {
            let (host, reason) = unreachable.min { $0.key < $1.key } ?? ("", "")
            let rotation =
                "After a routine rotation of the agent CA, a full operator runs \(Remedy.pull). "
                + "Otherwise a rejected operator needs a new grant: \(Remedy.requestGrant(name: nil))\n"
                + "If the hosts were rolled back, a full operator runs: \(Remedy.show(.status))\n"
            throw Refusal(
                "AGENTS", "no agent is reachable, so the cluster's state is unknown (\(host): \(reason))",
                (isCallerRejected ? rotation : "") + "Check this machine's network. Enroll the hosts, or start their agents",
                .enroll(host: host),
                .startAgent(host: host, unit: instance.unit))
        }
        if record == nil, let (host, agent) = agents.filter({ !$0.value.recordProblem.isEmpty }).min(by: { $0.key < $1.key }) {
            throw Refusal("RECORD", "\(host): \(agent.recordProblem)", "Check its disks", .checkDisk(host: host))
        }
        let isOutdated = hostsAhead.count > records.count
        guard record == nil || isOutdated, let (host, reason) = invalidRecords.min(by: { $0.key < $1.key }) else { return }
        throw Refusal(
            "RECORD", "\(host) has a record that cannot be verified: \(reason)",
            "If the agent CA was rotated, a full operator runs \(Remedy.pull). Others need a new grant: \(Remedy.requestGrant(name: nil))\n"
                + "If the cluster's CAs were lost and replaced, take the cluster over: \(Remedy.enroll(host: nil, .reclaiming))")
    }

    /// Any record that was decided has then reached one of the hosts that responded.
    package var hasRecordsOfMajority: Bool { record?.acceptors.isMajority { records[$0] != nil } == true }

    /// Whether a record may have been decided that none of these hosts has. Only failing backups show that all hosts were rolled back.
    package var mayLackRecords: Bool {
        !hasRecordsOfMajority || agents.values.contains { $0.has(.backupTarget) || $0.has(.backup) || $0.has(.backups) }
    }

    /// Throws if the host's agent is enrolled at another address.
    package func checkAddress(of host: Inventory.Host) throws(Refusal) {
        guard let address = agents[host.name]?.address, address != host.address else { return }
        throw Refusal(
            "HOSTS", "\(host.name) is enrolled at \(address), but the inventory has \(host.address)",
            "If this file should describe a COPY of the cluster, delete its metadata.uid and change its name.\n"
                + "If the host has moved, enroll it there. If this file is outdated, fetch the one in effect", .enroll(host: host.name),
            .pull)
    }

    /// Refuses other data directories for hosts that have been configured, because their agents would no longer find the data.
    package func checkDirectories(of inventory: Inventory, on hosts: [String]) throws(Refusal) {
        guard let current = record?.inventory.inventory, hosts.contains(where: { agents[$0]?.inventoryDigest.isEmpty != true }),
            (current.dataDirectory, current.walDirectory) != (inventory.dataDirectory, inventory.walDirectory)
        else { return }
        throw Refusal(
            "DATA", "storage.dataDir or storage.walDir differs from the inventory in effect, but hosts cannot move their data",
            "Revert the setting. To use another disk, mount it at the old path, and rebuild one member at a time.")
    }

    /// Refuses with the cause if a host has one of these problems, which only its administrator can repair.
    package func checkStartObstacles(on hosts: [String], among problems: [HealthProblem] = HealthProblem.startObstacles) throws(Refusal) {
        for host in hosts {
            for problem in problems {
                guard let found = agents[host]?.problems.first(where: { $0.name == problem.rawValue }) else { continue }
                var refusal = Refusal("HOSTS", "\(host): \(found.evidence)", "Repair the host first")
                refusal.remedies = [problem.remedy(on: host, of: ledger?.cluster ?? "")].compactMap(\.self)
                throw refusal
            }
        }
    }

    /// Refuses hosts that could not start a server. Overrides are only suspects, so they do not prevent a new member.
    package func checkCanStartServer(on hosts: [String]) throws(Refusal) {
        try checkStartObstacles(on: hosts, among: [.missingMount, .nestedMount])
        try checkStartObstacles(on: hosts.filter { agents[$0]?.has(.portInUse) == true })
        guard let host = hosts.first(where: { agents[$0]?.isInstallationIncomplete == true }) else { return }
        throw Refusal("HOSTS", "\(host) lacks a part of Covey's installation", "To restore it", .enroll(host: host))
    }

    /// A server keeps its deleted files open. If no host has any others, a rebuild or a restart would end the only copy.
    var lastCopy: Symptom? {
        let voters = record?.inventory.inventory.voters ?? []
        guard voters.allSatisfy({ agents[$0.name]?.has(.data) == true || agents[$0.name]?.has(.foreignData) == true }),
            let host = voters.first(where: { members[$0.name]?.isHealthy == true })
        else { return nil }
        let restore = Remedy.restoreBackup("rescued.db")
        let text = "only the running servers still have the data, so STOP NONE of them. It can be saved for `\(restore)`"
        return Symptom(.advice, .healthy, text, [.client(.saveSnapshot(endpoint: host.clientURL))])
    }

    /// The members whose data another engine than the inventory's has written, as an unfinished migration leaves them. A member that
    /// Covey only monitors may run either.
    package func membersOfOtherEngine(than inventory: Inventory) -> [String] {
        (ledger?.members ?? []).map(\.name).filter { name in
            guard !inventory.hosts.contains(where: { $0.name == name && $0.isMonitoredOnly }) else { return false }
            return agents[name].map { ["covey", "etcd"].contains($0.engine) && $0.engine != inventory.engine.name } == true
        }
    }

    /// Refuses if a member would get the files or the binary of an engine that cannot read its data.
    package func checkEngine(of inventory: Inventory, on hosts: [String]) throws(Refusal) {
        guard let name = membersOfOtherEngine(than: inventory).first(where: hosts.contains), let engine = agents[name]?.engine else {
            return
        }
        // The files may have been replaced under servers that still run.
        try checkMembersAreObservable()
        let what = "the data on \(name) was written by engine \(engine), but the inventory specifies \(inventory.engine.name)"
        let migration = Remedy.migrate(engine: inventory.engine.name)
        if ledger?.isMigrating == true {
            throw Refusal(
                "ENGINE", what, "Replace any member that is lost. Then give all members the same engine", migration,
                .migrate(engine: engine))
        }
        guard record?.inventory.inventory.engine.name == inventory.engine.name else {
            throw Refusal(
                "ENGINE", what, "To keep the engine, or to apply other edits first, set engine: \(engine). To change it", migration)
        }
        if inventory.adoptedUnit(of: name) != nil {
            throw Refusal("ENGINE", what, "If it was migrated by hand, let the agents take it over", .migrate(engine: engine))
        }
        throw Refusal("ENGINE", what, "No migration was started, so the host is at fault", .rebuild(host: name), .evict(host: name))
    }

    /// Refuses if most voters run, but have new IDs, have lost their files, or do not let their agents log in. They may well be serving.
    package func checkMembersAreObservable() throws(Refusal) {
        if let refusal = replacedCluster { throw refusal }
        if let lastCopy { throw Refusal("DATA", "no host has its member's data on disk", lastCopy.text, lastCopy.remedies[0]) }
        guard let ledger, ledger.voters.isMajority({ members[$0.name]?.isLoginRefused == true }) else { return }
        throw Refusal("AUTH", "authentication is on, and the agents cannot log in to their members", MemberView.loginAdvice(ledger.cluster))
    }

    /// Whether the host's member serves, and was started with this address.
    package func runs(at host: Inventory.Host) -> Bool {
        ledger?.member(named: host.name)?.peerURL == host.peerURL && members[host.name]?.isHealthy == true
            && agents[host.name]?.needsRestart == false
    }

    /// The member list that Raft has, if two healthy voters report the same one (or the only voter does). Needs a detailed probe.
    package var agreedMembers: [AgentPB.ListedMember]? {
        guard let ledger, case let voters = ledger.voters else { return nil }
        func reported(by hosts: [Ledger.Member]) -> [[AgentPB.ListedMember]] {
            hosts.compactMap { members[$0.name] }.filter { $0.isHealthy && $0.facts?.isLearner != true }.compactMap(\.members)
        }
        // A member that an interrupted operation has promoted without recording it can confirm a list, but not propose one.
        let (lists, all) = (reported(by: voters), reported(by: ledger.members))
        let needed = min(2, max(1, voters.count { !$0.isLeaving }))
        func support(_ list: [AgentPB.ListedMember]) -> Int { all.count { $0.hasSameMembers(as: list) } }
        guard let best = lists.max(by: { support($0) < support($1) }), support(best) >= needed else { return nil }
        return lists.contains { support($0) >= support(best) && !$0.hasSameMembers(as: best) } ? nil : best
    }

    /// The voters according to the members themselves, or to the record if they do not agree. Clients can add voters without Covey.
    package var raftVoters: [UInt64] { agreedMembers?.filter { !$0.isLearner }.map(\.id) ?? ledger?.voters.map(\.memberID) ?? [] }

    /// Raft's voters, if the hosts of a majority of them are reachable and those of the recorded voters are not. The record can lag behind
    /// Raft, after etcdctl or an interrupted operation, and could then never be updated by its own majority.
    package var substituteVoters: [UInt64]? {
        guard let membership = record?.activeMembership, record?.openOperation?.acceptors.isEmpty != false,
            !membership.voters.isMajority({ agents[$0.name] != nil }), agreedMembers != nil,
            case let voters = raftVoters, tolerance(of: voters) >= 0
        else { return nil }
        return voters
    }

    /// The largest group of these members that are healthy and all connected to each other. Needs a detailed probe.
    package func workingGroup(among ids: [UInt64]) -> [UInt64] {
        var connectivity = PeerConnectivity()
        for view in members.values where view.isHealthy {
            if let id = view.facts?.memberID, ids.contains(id), let peers = view.peers { connectivity.seen[id] = peers }
        }
        return connectivity.group(among: Array(connectivity.seen.keys))
    }

    /// How many more failures a cluster of these voters tolerates; negative without a quorum. `stopped` counts as failed.
    package func tolerance(of voters: [UInt64], stopped: UInt64? = nil) -> Int {
        workingGroup(among: voters.filter { $0 != stopped }).count - (voters.count / 2 + 1)
    }

    /// The leader that most healthy members name.
    package var leader: String? {
        let ids = members.values.filter(\.isHealthy).compactMap(\.facts?.leaderID)
        let best = ids.filter { $0 != 0 }.max { a, b in (ids.count { $0 == a }, a) < (ids.count { $0 == b }, b) }
        return ledger?.members.first { $0.memberID == best }?.name
    }

    /// Nil unless the file describes a cluster that still exists, while this machine manages a copy of it.
    func survivingOriginal(on inventory: Inventory) -> Refusal? {
        guard let record = record?.content else { return nil }
        let holders = inventory.voters.map(\.name).filter { records[$0].map { record.isRestoredElsewhere(than: $0.content) } == true }
        guard inventory.voters.map(\.name).isMajority(holders.contains) else { return nil }
        let copy = record.inventory.inventory.voters.map(\.address).joined(separator: ", ")
        return Refusal(
            "HOSTS",
            "the original cluster still exists on \(holders.joined(separator: ", ")), but this state directory manages the one that was "
                + "restored onto \(copy)",
            "Stop one of the two, because they write to the same backups. To manage the original from here, delete the file `record` in "
                + "this cluster's state directory.")
    }

    /// Refuses a file that lists none of the voters of a running cluster, or most of them at other addresses, because it is probably a
    /// copy that kept the UID. To end the cluster's timeline, it must list most of them.
    package func checkIsDescribed(by inventory: Inventory, isEnding: Bool = false) throws(Refusal) {
        if let refusal = survivingOriginal(on: inventory) { throw refusal }
        guard let record, let membership = record.activeMembership, inventory.digest != record.inventory.inventory.digest else { return }
        let voters = record.hosts.filter { membership.member(named: $0.name)?.wasStarted == true }
        let listed = voters.filter { host in inventory.hosts.contains { $0.name == host.name && $0.address == host.address } }
        let areElsewhere = voters.isMajority { inventory.hosts.lists($0.name, elsewhereThan: $0.address) }
        guard isEnding ? !voters.isMajority(listed.contains) : listed.isEmpty || areElsewhere,
            voters.isMajority({ $0.address == agents[$0.name]?.address })
        else { return }
        let missing = voters.filter { !listed.contains($0) }.map { "\($0.name) (\($0.address))" }.joined(separator: ", ")
        throw Refusal(
            "HOSTS", "cluster \(record.uid) runs on \(missing), which this file does not list",
            "If it should describe another cluster, delete its metadata.uid and change its name. To move this cluster, keep its hosts "
                + "in the file as spares. To fetch the inventory that is in effect", .pull)
    }

    /// The certificates that the hosts' agents present.
    package var presentedAgents: [AgentPB.ListedAgent] {
        agents.keys.sorted().compactMap { host in agents[host]?.agentCertificate.map { .init(host: host, serial: $0.serial) } }
    }

    /// Refuses empty hosts that stand in for a cluster which may still run elsewhere.
    package func checkHostsHaveCluster(isEnding: Bool) throws(Refusal) {
        guard let record, let voters = record.activeMembership?.voters.map(\.name) else { return }
        let empty = agents.filter { records[$0.key] == nil && $0.value.isProvenEmpty }
        let areElsewhere = voters.isMajority { name in empty[name].map { record.hosts.lists(name, elsewhereThan: $0.address) } == true }
        let isOnlyRemembered = !empty.isEmpty && empty.count == agents.count
        guard areElsewhere || isOnlyRemembered && !isEnding else { return }
        throw Refusal(
            "HOSTS", "\(empty.keys.sorted().joined(separator: ", ")) have neither the record nor the data of cluster \(record.uid)",
            "If this file is a copy that should describe another cluster, delete its metadata.uid and change its name. "
                + "If the cluster's hosts are lost", .restore)
    }

    /// The intermediate CAs of machines whose names have passed to others: the spare was enrolled again, and has none of them.
    package var certificatesOfReplacedSpares: [AgentPB.IssuedCertificate] {
        guard let record, let membership = record.activeMembership, record.openOperation == nil else { return [] }
        let identities = (record.issued + record.revoked).filter { $0.ca == CAKind.agent.rawValue }
        return record.hosts.map(\.name).flatMap { name -> [AgentPB.IssuedCertificate] in
            guard membership.member(named: name) == nil, let agent = agents[name], let current = agent.agentCertificate?.serial,
                identities.contains(where: { $0.owner == name && $0.serial != current })
            else { return [] }
            let theirs = record.issued.filter { $0.owner == name && $0.isOfMember }
            return Set(theirs.map(\.serial)).isDisjoint(with: agent.intermediates.map(\.serial)) ? theirs : []
        }
    }

    /// Whether the host still accepts certificates that the newest record revokes.
    package func lacksRevocations(_ host: String) -> Bool {
        guard let record, let held = records[host], held != record else { return false }
        return !Set(record.revoked.map(\.serial)).isSubset(of: held.revoked.map(\.serial))
    }

    /// Nil if the host has no data, or did not report any.
    package func dataOwner(on host: String) -> ClusterRecord.DataOwner? {
        guard let data = agents[host]?.data, data.state == .present else { return nil }
        return record?.content.owner(of: data, on: host) ?? .unknown
    }

    /// The member of whose data this spare has a copy, as a cloned machine does. The original must be serving.
    package func originalOfData(on host: String) -> String? {
        guard let data = agents[host]?.data, data.state == .present, let ledger, ledger.member(named: host) == nil,
            data.clusterId == ledger.timeline.clusterId, let original = ledger.members.first(where: { $0.memberID == data.memberId })
        else { return nil }
        return members[original.name]?.isHealthy == true ? original.name : nil
    }

    /// The current or last operation, with the progress that its coordinator reported.
    package var operation: AgentPB.Operation? {
        guard var operation = record?.operation else { return nil }
        guard operation.state == "open" else { return operation }
        operation.changed = max(operation.changed, agents.values.map(\.lastStep).max() ?? 0)
        operation.progress = agents.values.compactMap(\.progress).filter { $0.operation == operation.id }.max { $0.number < $1.number }
        return operation
    }

    /// Whether the coordinator of the open operation is at work. One host among three cannot pretend that.
    package var isOperationRunning: Bool {
        guard let record, record.openOperation?.outcome.isEmpty == true else { return false }
        let witnesses = record.acceptors.compactMap { agents[$0] }
        return !witnesses.isEmpty && witnesses.count(where: \.hearsCoordinator) * 2 >= witnesses.count
    }

    /// Stores a member's report, unless it comes from another member than the one that the record has on this host.
    package mutating func add(_ report: AgentPB.MemberReport, of host: String) {
        let view = MemberView(report)
        unrecordedServers[host] = nil
        guard let facts = view.facts, let membership = record?.activeMembership else { return members[host] = view }
        if facts.clusterID == membership.timeline.clusterId, facts.memberID == membership.member(named: host)?.memberID {
            members[host] = view
        } else {
            unrecordedServers[host] = view
            members[host] = MemberView(health: .down("its server is not a member of the current timeline"))
        }
    }

    /// Verifies the records and promises in `agents`, and selects the newest record. `known` is the newest one from before.
    package mutating func selectRecord(_ verifier: RecordVerifier, known: VerifiedRecord?) {
        (records, invalidRecords) = ([:], [:])
        let reports = agents.sorted { $0.key < $1.key }
        for (host, report) in reports {
            guard let signed = report.record, !signed.payload.isEmpty else { continue }
            do throws(RecordError) {
                if let same = records.values.first(where: { $0.signed == signed }) {
                    records[host] = same
                } else {
                    records[host] = try verifier.verify(signed)
                }
            } catch {
                invalidRecords[host] = error.description
            }
        }
        let unverifiable = reports.filter { invalidRecords[$0.key] != nil }
        discardRecordsOfFormerOperators(verifier, known: known)
        let held = records.sorted { $0.key < $1.key }.map(\.value)
        let all = (known.map { [$0] } ?? []) + held
        let heads = all.filter { one in !all.contains { $0 != one && $0.content.order(relativeTo: one.content) == .newer } }
        // Of competing timelines, the one on the most hosts continues.
        func support(_ one: VerifiedRecord) -> Int { held.count { $0.membership?.token == one.membership?.token } }
        record = heads.max { support($0) < support($1) } ?? all.first
        hostsAhead = []
        for (host, report) in unverifiable {
            // What cannot be decoded claims nothing.
            guard let record, let claimed = try? ClusterRecord(payload: report.record?.payload ?? []) else { continue }
            if claimed.order(relativeTo: record.content) == .newer { hostsAhead.insert(host) }
        }
        forks = []
        for timeline in heads.compactMap(\.activeMembership?.timeline) where timeline.token != ledger?.token && !forks.contains(timeline) {
            forks.append(timeline)
        }
        highestBallot = all.map(\.ballot).max() ?? AgentPB.Ballot()
        for (_, report) in reports where report.promise?.ballot.map({ $0 > highestBallot }) == true {
            #if PLANTED_DEFECTS
                if PlantedDefect.unsignedEpochs.isPlanted, let claimed = report.promise?.ballot { highestBallot = claimed }
            #endif
            guard let (ballot, coordinator) = verifier.verify(report.promise) else { continue }
            let isPromisedByMost = reports.isMajority { $0.value.promise?.ballot == ballot }
            if !isPromisedByMost, let promise = report.promise, verifier.isOfFormerOperator(promise, record) { continue }
            // An agent can sign any epoch, so its ballot counts only within one that an operator has started.
            if coordinator.isOperator || ballot.isSameEpoch(as: highestBallot) { highestBallot = ballot }
        }
    }

    /// Compares the selected record with the one that this machine had stored, and with those that hosts have found in backup targets.
    package mutating func findUndoneAccessChanges(_ verifier: RecordVerifier, stored: VerifiedRecord?) {
        guard let record else { return }
        var others = stored == record ? [] : [stored?.content].compactMap(\.self)
        for (host, report) in agents.sorted(by: { $0.key < $1.key }) {
            // What cannot be decoded claims nothing.
            let relevant = report.targetRecords.filter { signed in
                (try? ClusterRecord(payload: signed.payload)).map { !UndoneAccessChanges(in: record.content, accordingTo: [$0]).isEmpty }
                    == true
            }
            let verified = relevant.compactMap(verifier.verifyPublished)
            others += verified
            if verified.count < relevant.count { hostsWithUnverifiedChanges.append(host) }
        }
        undoneAccessChanges = UndoneAccessChanges(in: record.content, accordingTo: others)
    }

    /// A record that an undoubted one of its chain supersedes is kept, because its host is merely behind.
    private mutating func discardRecordsOfFormerOperators(_ verifier: RecordVerifier, known: VerifiedRecord?) {
        let held = records
        let doubts = held.compactMapValues { verifier.doubt(about: $0, held: held) }
        let trusted = held.filter { doubts[$0.key] == nil }.map(\.value) + [known].compactMap(\.self)
        for (host, record) in held where doubts[host] != nil {
            let isSuperseded = trusted.contains { $0.origin == record.origin && $0.content.order(relativeTo: record.content) == .newer }
            if isSuperseded { continue }
            records[host] = nil
            invalidRecords[host] = doubts[host]
        }
    }
}

extension AgentPB.ObserveResponse {
    package var canStartActiveRelease: Bool { releases.contains { $0.name == activeRelease && $0.problem.isEmpty } }
    /// Whether a part of Covey's installation is missing, which the agent cannot repair.
    package var isInstallationIncomplete: Bool { has(.installation) }
    /// The finding that keeps a server from starting until an administrator repairs the host.
    package var startObstacle: AgentPB.Check? {
        problems.first { HealthProblem.startObstacles.map(\.rawValue).contains($0.name) }
    }

    package func has(_ problem: HealthProblem) -> Bool { problems.contains { $0.name == problem.rawValue } }
}

extension [AgentPB.ListedMember] {
    /// Ignores the names, which a new member publishes a moment after it has joined.
    fileprivate func hasSameMembers(as other: Self) -> Bool {
        elementsEqual(other) { ($0.id, $0.peerUrl, $0.isLearner) == ($1.id, $1.peerUrl, $1.isLearner) }
    }
}
