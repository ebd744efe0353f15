// Rebuilds a cluster from one copy of its data: a surviving member's, quarantined data, or a backup. One host becomes the first member of
// a new timeline, with IDs and revisions that have never been used. The others join it empty, and clients are admitted at the end.
//
// The old majority may be gone, so the hosts that take part decide on their own. That is why the operator must confirm that the writes of
// the others are lost.

import Advice
import AgentProtocol
import BackupModel
import Formats
import Inventory
import Primitives
import Protobuf
import RecoveryModel
import Rules
import StateMachine

package struct DisasterRecovery: EmergencyProcedure {
    package static let kind = AgentPB.Operation.recoveryKind

    private var spec: ClusterRebuildSpec
    /// The backup on this machine. A fetched one lasts only as long as its command, so its path is not recorded, and empty after that.
    private let backupPath: String
    /// The newest verified record in the backup targets.
    package var storedRecord: ClusterRecord?

    package init(_ spec: ClusterRebuildSpec, fetchedTo path: String? = nil, storedRecord: ClusterRecord? = nil) {
        self.spec = spec
        self.storedRecord = storedRecord
        backupPath = path ?? spec.backup?.path ?? ""
    }

    package init(_ arguments: [String], _ options: OperationOptions) throws(OperationError) {
        guard let spec = options.newCluster, spec.isValid else {
            throw OperationError(.refused, text: "the operation's record is incomplete; start a new recovery")
        }
        self.init(spec)
    }

    /// Whether leased keys are deleted.
    package var dropsLeases: Bool {
        get { spec.dropsLeases }
        set { spec.dropsLeases = newValue }
    }

    package var arguments: [String] { [spec.host] }
    package var options: OperationOptions { OperationOptions(distrusted: spec.lost.filter(spec.distrusted.contains), newCluster: spec) }

    /// The reachable hosts that have, had or will have a member.
    private func participants(_ inventory: Inventory, _ view: ClusterView) -> [String] {
        view.agents.keys.sorted().filter { name in
            !spec.lost.contains(name)
                && (name == spec.host || inventory.voters.contains { $0.name == name } || view.ledger?.member(named: name) != nil
                    || view.dataOwner(on: name) == .formerMember)
        }
    }

    package func propose(_ coordinator: Coordinator, _ view: ClusterView, isResuming: Bool) async throws(OperationError) -> Proposal {
        // Another machine may resume the recovery, with fewer keys.
        if isResuming {
            let roles = casToReplace(view.record?.target.inventory ?? coordinator.inventory, view, coordinator.environment)
            let isServing = view.ledger?.token != spec.token && view.members.values.contains(where: \.isHealthy)
            let hasSeenPlan = view.record?.ballot.coordinator == coordinator.environment.signatures.principal.description
            return Proposal(impact: Impact(losses: roles.map(Loss.replaceCA) + (isServing && !hasSeenPlan ? [.presentData] : [])))
        }
        try coordinator.checkFileIsCurrent()
        let ofKit = view.record == nil ? try coordinator.environment.certificates?.recordOfKit() : nil
        let stored = newerStoredRecord(view, ofKit: ofKit)
        try coordinator.retireReplacedCAs(stored)
        let hosts = participants(coordinator.inventory, view)
        guard hosts.contains(spec.host) else {
            throw OperationError(
                .refused, text: "the agent on \(spec.host) is unreachable")
        }
        try coordinator.checking {
            for host in coordinator.inventory.hosts where hosts.contains(host.name) { try view.checkAddress(of: host) }
        }
        try await checkServerCanStart(coordinator, view, hosts)
        try checkLostHostsAreOff(view)
        // A backup from a target continues the timelines there.
        if view.record?.activeMembership != nil, spec.backup?.fetchArguments.isEmpty != false {
            try await coordinator.checkBackupTargetsAreFree(coordinator.document, view)
        }
        try coordinator.inventory.refuseToStop(hosts)
        try CertificateProvisioner.checkCanProvision(
            [spec.host], isForced: false, appliesOwnCAs: true, coordinator.inventory, view, coordinator.environment)
        coordinator.agents.exclude(spec.lost)
        var proposal = Proposal(impact: .endingTimelines(view, clearing: hosts), target: coordinator.document)
        if !spec.ended.isEmpty, spec.ended != view.ledger?.token, view.record?.content.hasEnded(spec.ended) != true {
            proposal.impact.losses.append(.endTimeline(token: spec.ended))
        }
        showChangeOfInventory(coordinator, view, stored: stored ?? ofKit)
        if view.members.values.contains(where: { !RevisionBump.isPlausible($0.facts?.revision ?? 0) }) {
            coordinator.console.show("  - A member reports a forged revision. The new ones are LOWER, so restart all clients afterwards.\n")
        }
        if let stored {
            if let name = hosts.first(where: stored.evicted.contains) { throw OperationError(.evicted(name), file: coordinator.file) }
            proposal.change = { [now = coordinator.environment.runtime.now] in $0.inheritTrust(from: stored, now: now) }
        } else if let storedRecord, storedRecord.origin == (view.record?.content ?? ofKit)?.origin {
            // After a rollback of all hosts, their record can be the later one and still lack these.
            proposal.change = { [now = coordinator.environment.runtime.now] in $0.revoke(storedRecord.revoked, now: now) }
        }
        if view.mayLackRecords, !isClone {
            let hasReadTargets = stored != nil || storedRecord != nil && storedRecord?.origin == view.record?.origin
            coordinator.console.show(lostRevocationsNotice(coordinator.inventory, view, hasReadTargets: hasReadTargets))
        }
        // The new timeline has its own record in the targets, so this is the last chance.
        if let summary = view.undoneAccessChanges.summary {
            proposal.impact.losses.append(.access(of: summary))
            proposal.change = { [inherit = proposal.change, now = coordinator.environment.runtime.now] in
                inherit(&$0)
                view.undoneAccessChanges.apply(to: &$0, now: now)
            }
        }
        for host in view.undoneAccessChanges.evictedHosts {
            coordinator.console.show("  - A rollback has undone the eviction of \(host). Afterwards, run: \(Remedy.evict(host: host))\n")
        }
        try await showChangeOfRelease(coordinator, view, stored: stored, ofKit: ofKit)
        proposal.impact.losses += casToReplace(coordinator.inventory, view, coordinator.environment).map(Loss.replaceCA)
        if let path = try PendingOwnCAs(coordinator.inventory, view, coordinator.environment).paths[.client] {
            let text = "unless they have the CAs in \(path), whose change takes effect now. To avoid that, undo it first"
            proposal.impact.losses.append(.application("all clients", text))
        }
        proposal.acceptors = hosts.filter { view.agents[$0]?.recordProblem.isEmpty == true || $0 == spec.host }
        (proposal.isEmergency, proposal.requiresAllHosts) = (true, true)
        return proposal
    }

    /// Another chain's record says nothing about the cluster that the hosts know.
    private func newerStoredRecord(_ view: ClusterView, ofKit: ClusterRecord?) -> ClusterRecord? {
        if let ofKit, storedRecord?.order(relativeTo: ofKit) == .older { return nil }
        guard let storedRecord, let known = view.record?.content, known.membership != nil || known.origin == storedRecord.origin else {
            return storedRecord
        }
        return known.origin == storedRecord.origin && storedRecord.order(relativeTo: known) == .newer ? storedRecord : nil
    }

    /// No list can show a lost revocation, because its certificate may be unknown too.
    private func lostRevocationsNotice(_ inventory: Inventory, _ view: ClusterView, hasReadTargets: Bool) -> String {
        if hasReadTargets {
            return "  - Revocations are kept, unless no backup target could be written when they were made. Only in that case,\n"
                + "    \(Loss.stepsAfterLostRevocations)\n"
        }
        guard view.record != nil else {
            return
                "  - No host has the cluster record, so grants, revocations, rotations and settings since the recovery kit or backup was\n"
                + "    written may be LOST. \(Loss.adviceForLostRevocations)\n"
        }
        let isKeyMissing = inventory.backup?.recipients.isEmpty == false && spec.quarantined.isEmpty
        return "  - LOST: any revocations and grants that neither these hosts nor this machine have seen"
            + (isKeyMissing ? " (the current backup key, -i FILE, restores them)" : "") + ".\n    \(Loss.adviceForLostRevocations)\n"
    }

    private func showChangeOfInventory(_ coordinator: Coordinator, _ view: ClusterView, stored: ClusterRecord?) {
        guard let last = stored ?? view.record?.content, last.inventory.inventory.digest != coordinator.inventory.digest
        else { return }
        let pull = last == view.record?.content ? " To keep that one: \(Remedy.pull.command(file: coordinator.file))" : ""
        coordinator.console.show(
            "  - \(coordinator.file) differs from the inventory in effect, and REPLACES it.\(pull)\n"
                + last.changes(by: coordinator.inventory).map { "      * \($0)\n" }.joined())
    }

    /// A backup has no binary, so new hosts run the one that they were installed with.
    private func showChangeOfRelease(_ coordinator: Coordinator, _ view: ClusterView, stored: ClusterRecord?, ofKit: ClusterRecord?)
        async throws(OperationError)
    {
        guard let release = (stored ?? view.record?.content ?? ofKit)?.release(for: coordinator.inventory),
            view.record == nil || view.hosts(with: release).isEmpty
        else { return }
        let host: AgentPB.DescribeResponse = try await coordinator.agents.call(spec.host, RPC.Agent.describe, AgentPB.DescribeRequest())
        let named = try coordinator.artifact(of: coordinator.inventory)?.manifest
        guard named?.sha256 ?? host.binaryDigest != release.sha256 else { return }
        let former = release.directoryName + (stored == nil && ofKit != nil ? " when the recovery kit was written" : "")
        if let named, view.record == nil {
            throw OperationError(
                .refused,
                text: "RELEASE: the cluster ran \(former), but spec.server.artifact is \(named.directoryName), which may "
                    + "have been rolled back.\nName the cluster's binary there, or delete that setting to run the one that the hosts have")
        }
        coordinator.console.show(
            "  - The cluster ran \(former). These hosts do not have that, so it gets ANOTHER RELEASE. To keep that one,\n"
                + "    name its binary in spec.server.artifact, or switch to it afterwards: \(Remedy.upgradeToBinary)\n")
    }

    /// A rotation needs a running cluster, so the recovery itself replaces a lost CA if its first member needs a certificate.
    private func casToReplace(_ inventory: Inventory, _ view: ClusterView, _ environment: Environment) -> [CARole] {
        CertificateProvisioner.needsIssuer(spec.host, inventory, view, environment) ? environment.certificates?.lostCAs ?? [] : []
    }

    /// The server starts only after the old timeline has ended, so whatever could prevent that must be found now.
    private func checkServerCanStart(_ coordinator: Coordinator, _ view: ClusterView, _ hosts: [String]) async throws(OperationError) {
        let inventory = coordinator.inventory
        try coordinator.checking {
            try view.checkDirectories(of: inventory, on: hosts)
            try view.checkCanStartServer(on: [spec.host])
            if let wrong = view.agents[spec.host]?.differences.first(where: { $0.kind == .file && !$0.remedy.isEmpty }) {
                throw Refusal("SETTINGS", wrong.what, "Correct the file on \(spec.host), and run the command again.")
            }
            if let needed = spec.backup?.bytesToRestore, let disk = view.agents[spec.host], disk.diskSize > 0, disk.diskFree < needed {
                throw Refusal(
                    "DISK", "\(spec.host) has \(disk.diskFree >> 20) MiB free, and the backup needs \(needed >> 20) MiB",
                    "Free some space there")
            }
            guard let engine = view.record?.inventory.inventory.engine.name, engine != inventory.engine.name,
                hosts.contains(where: { view.agents[$0]?.inventoryDigest.isEmpty == false })
            else { return }
            throw Refusal(
                "ENGINE", "the hosts are set up for engine \(engine), but the inventory specifies \(inventory.engine.name)",
                "Set engine: \(engine), or fetch the inventory that is in effect. Migrate afterwards", .pull)
        }
        try coordinator.checking { try view.checkStartObstacles(on: view.agents.keys.sorted(), among: [.nestedMount]) }
        try await coordinator.checkCanStartMembers(on: [spec.host], inventory, onlyAddresses: true)
        try await SafetyChecker(coordinator).compareHosts([spec.host], inventory)
    }

    /// In seconds. The data may be of any size up to the quota, whatever the members have now.
    private func stagingTimeout(_ operation: OpenOperation) -> Int {
        StoreTimeout.seconds(6 * 3_600, storeBytes: operation.inventory.quotaBytes)
    }

    /// Members that cannot be stopped would keep serving the old timeline beside the new one, if they are a majority.
    private func checkLostHostsAreOff(_ view: ClusterView) throws(OperationError) {
        let voters = view.ledger?.voters ?? []
        let connected = Set(view.members.values.filter(\.isHealthy).flatMap { ($0.peers ?? []).union([$0.facts?.memberID ?? 0]) })
        let running = voters.filter { spec.lost.contains($0.name) && !spec.distrusted.contains($0.name) && connected.contains($0.memberID) }
        guard voters.isMajority(running.contains) else { return }
        throw OperationError(
            .refused,
            text:
                "the members on \(running.map(\.name).joined(separator: ", ")) are serving, but cannot be stopped because their agents are "
                + "unreachable.\nStart their agents, or switch the hosts off.")
    }

    package func phases(_ operation: OpenOperation) async throws(OperationError) -> [Phase] {
        let (hosts, view) = (HostSteps(operation), await operation.observe(.hosts))
        let isSwitched = operation.record.membership?.token == spec.token
        let olds = view.agents.keys.sorted().filter { operation.record.allows(.quarantine(host: $0)) }
        let shown = olds.joined(separator: ", ")
        let source = spec.backup != nil ? "the backup" : spec.quarantined.isEmpty ? "the data of \(spec.host)" : "the quarantined data"
        var phases: [Phase] = []
        if !isSwitched {
            if spec.backup != nil, !operation.isResumed { try checkBackupIsReadable(operation) }
            // A host that rejects the release must do so while the old members still run.
            let isNamed = operation.record.release(for: operation.inventory) != nil || operation.inventory.artifact.file != nil
            if view.agents[spec.host]?.canStartActiveRelease != true || isNamed {
                phases.append(.unlisted { try await ReleaseDistributor(operation).stage([spec.host]) })
            }
            let created = "\(spec.host) created member \(spec.identity.member) of cluster \(spec.identity.cluster) from \(source)"
            let staging = Phase("data", created) {
                do throws(OperationError) { try await stage(operation) } catch var error {
                    if error.cause == .backupUnreadable { throw error }
                    error.text += "\nIf \(spec.host) is at fault, abort the operation, and start again with: --exclude \(spec.host)"
                    throw error
                }
            }
            if !spec.copiesMemberData { phases.append(staging) }
            let fenced = olds.isEmpty ? "no host has old data" : "old servers stopped and masked on \(shown)"
            phases.append(Phase("fence", fenced) { try await fence(olds, operation, view) })
            if spec.copiesMemberData { phases.append(staging) }
            phases.append(Phase("timeline", "the old members can never rejoin") { try await switchTimeline(operation, view) })
        }
        phases += [
            Phase("place", "new data activated on \(spec.host)") {
                for name in olds where name != spec.host { try await hosts.clearIfPossible(name, reason: reason) }
                // Once others have joined, a fresh copy would be a second cluster with the same IDs.
                guard operation.record.membership?.members.count == 1 else { return }
                if try await !stageData(operation).isInPlace { try await hosts.clear(spec.host, reason: reason) }
                // Also if it is in place, because a crash may have interrupted the activation between the data and its separate WAL.
                try await operation.step("activate-staged-data", on: spec.host, RPC.Agent.activateStagedData, request)
            },
            Phase("start", "\(spec.host) is running" + (operation.inventory.admitsClientsEarly ? "" : ", still closed to clients")) {
                try await startFirstMember(operation)
            },
            // The store's users are as old as its data.
            .unlisted { try await ApplicationSteps(operation).updateAccess() },
        ]
        if operation.inventory.enablesAuthentication {
            // The data may date from before it was enabled.
            phases.append(Phase("authentication", "enabled") { try await MembershipChanger(operation).enableAuthentication() })
        }
        phases += [
            .unlisted { try await ApplicationSteps(operation).endConnectionsToRestoredData() },
            Phase("members", "reachable members have rejoined") { try await addOthers(operation) },
            Phase("open", "open to clients") {
                try await hosts.publish()
                try await ReleaseDistributor(operation).record(under: operation.inventory)
                await logOutcome(operation)
            },
        ]
        return phases
    }

    /// It continues a backup's data, and ends no timeline.
    private var isClone: Bool { spec.parent != 0 && spec.ended.isEmpty }

    private var reason: String { spec.backup == nil ? "recovered" : "restored" }

    /// Hosts with disk problems come first, so that the others keep serving if they fail.
    private func fence(_ names: [String], _ operation: OpenOperation, _ view: ClusterView) async throws(OperationError) {
        let suspect = names.filter { view.agents[$0]?.recordProblem.isEmpty != true }
        for name in suspect {
            do throws(OperationError) { try await HostSteps(operation).stop([name]) } catch var error {
                error.text += "\nRepair \(name), or switch it off and start again with: --exclude \(name)"
                throw error
            }
        }
        try await HostSteps(operation).stop(names.filter { !suspect.contains($0) })
    }

    private func stage(_ operation: OpenOperation) async throws(OperationError) {
        if let backup = spec.backup {
            let offset = try await operation.step(
                "receive-backup", on: spec.host, RPC.Agent.receiveBackup, returning: AgentPB.UploadReleaseResponse.self, request
            ).received
            if offset < backup.bytes { try checkBackupIsReadable(operation) }
            try await HostSteps(operation).upload(backupPath, sha256: backup.sha256, size: backup.bytes, from: offset, to: spec.host)
            operation.console.log("\(spec.host) is checking the backup and building a store from it")
        }
        guard try await stageData(operation).dropsLeases == spec.dropsLeases else {
            throw OperationError(text: "the agent on \(spec.host) is too old to delete leased keys. Upgrade it, or add --keep-leases")
        }
    }

    private func checkBackupIsReadable(_ operation: OpenOperation) throws(OperationError) {
        if backupPath.isEmpty, let again = operation.record.operation?.repeatedRestore?.command(file: operation.coordinator.file) {
            throw OperationError(text: "the upload is incomplete. To fetch the backup again: \(again)", cause: .backupUnreadable)
        }
        do throws(OperationError) { _ = try operation.environment.files.readChunk(backupPath, at: 0) } catch {
            throw OperationError(text: "this machine cannot read the backup: \(error.text)", cause: .backupUnreadable)
        }
    }

    private func stageData(_ operation: OpenOperation) async throws(OperationError) -> AgentPB.StageDataResponse {
        try await operation.step(
            "stage-data", on: spec.host, RPC.Agent.stageData, returning: AgentPB.StageDataResponse.self,
            seconds: stagingTimeout(operation), request)
    }

    private func request(_ header: AgentPB.StepHeader) -> AgentPB.RebuildRequest { AgentPB.RebuildRequest(header: header, spec: spec) }

    private func switchTimeline(_ operation: OpenOperation, _ view: ClusterView) async throws(OperationError) {
        try await checkLostHostsStayOffline(operation)
        let start = try await HostSteps(operation).startOfTimeline(on: spec.host)
        var membership = Ledger(
            cluster: operation.inventory.name, state: .active, token: spec.token, clusterID: hex16(spec.clusterId),
            bootstrapped: start, generation: (operation.record.membership?.generation ?? 0) + 1, digest: operation.inventory.digest,
            members: [Ledger.Member(name: spec.host, peerURL: spec.peerUrl, wasStarted: true, id: hex16(spec.memberId))])
        membership.isClosed = true
        if spec.parent != 0 { membership.branch = .init(parent: spec.parent, revision: spec.branchRevision) }
        let ended = view.forks + (spec.ended.isEmpty ? [] : [AgentPB.Timeline(token: spec.ended)])
        let (stray, now) = (try strayCertificates(operation, view), operation.runtime.now)
        try await operation.commit { [membership] record in
            // Afterwards, nothing shows which applications the former inventory has listed.
            record.revoke(stray + AgentPB.IssuedCertificate.ended(in: record, by: record.target.inventory), now: now)
            for timeline in (record.membership.map { [$0.timeline] } ?? []) + ended
            where record.allows(.endTimeline(token: timeline.token)) {
                record.end(timeline)
            }
            record.membership = membership
            record.putTargetIntoEffect()
            record.operation?.acceptors = []
        }
    }

    /// The certificates of hosts that were reinstalled, or that the inventory no longer lists. Whoever has their disks could use them.
    private func strayCertificates(_ operation: OpenOperation, _ view: ClusterView) throws(OperationError) -> [AgentPB.IssuedCertificate] {
        let all = operation.record.issued + (try operation.environment.certificates?.issued() ?? [])
        return all.filter(\.belongsToHost).filter { certificate in
            guard let host = view.agents[certificate.owner] else {
                return !operation.inventory.hosts.contains { $0.name == certificate.owner }
            }
            return certificate.ca != CAKind.agent.rawValue && (host.intermediates + host.certificates).isEmpty
        }
    }

    /// A host that was thought lost may have writes that no other host has.
    private func checkLostHostsStayOffline(_ operation: OpenOperation) async throws(OperationError) {
        let record = operation.record
        let lost = record.hosts.filter { spec.lost.contains($0.name) && !spec.distrusted.contains($0.name) }
        let agents = AgentPool(uid: record.uid, operation.inventory, operation.environment.transport)
        for host in lost { agents.setAddress(host.address, of: host.name) }
        let results = await lost.concurrentResults { host in
            let report = try await agents.observe(host.name, policy: .probe)
            return report.hasData && report.data.map { record.owner(of: $0, on: host.name) } == .currentMember
        }
        let returned = zip(lost, results).filter { $0.1 == .success(true) }.map(\.0.name)
        guard !returned.isEmpty else { return }
        throw OperationError(
            .stopped,
            text:
                "\(returned.joined(separator: " and ")) came back online and may have data that was presumed lost. "
                + "Nothing has been discarded yet: \(Remedy.abort(operation: nil)) restarts the old members")
    }

    private func startFirstMember(_ operation: OpenOperation) async throws(OperationError) {
        let (name, hosts) = (spec.host, HostSteps(operation))
        for role in casToReplace(operation.inventory, await operation.observe(.hosts), operation.environment) {
            guard operation.record.allows(.replaceCA(role)) else {
                throw OperationError(.stopped, text: "\(name) needs a new \(role.rawValue) CA, which the confirmed plan did not include")
            }
            try await operation.commit { $0.hasRecoveryKit = false }
            try operation.environment.certificates?.replaceLostCA(role)
            operation.console.log("created a new \(role.rawValue) CA. To distrust the lost one: \(Remedy.rotateCA(role: role.rawValue))")
        }
        for role in CARole.allCases { try await CertificateProvisioner(operation).recordRotation(role) }
        try await MemberRestarter(operation).prepareToStart(name)
        try await hosts.start(operation.voters)
        try await hosts.waitUntilHealthy(name, seconds: 3_600)
        let facts = await operation.probeMembers().members[name]?.facts
        try await operation.commit { $0.raiseRevisionFloor(to: facts?.revision ?? 0) }
        // A full store refuses writes, and only clients can free its space.
        if let facts, facts.errors.contains(where: { $0.contains("NOSPACE") }) || facts.storeBytes >= operation.inventory.quotaBytes {
            let reason = facts.storeBytes >= operation.inventory.quotaBytes ? "fills the quota" : "has a NOSPACE alarm"
            return operation.console.log(name, "the data \(reason), so writes will fail; afterwards, see: \(Remedy.show(.status))")
        }
        if operation.record.membership?.members.count == 1, operation.record.membership?.isClosed == true {
            try await Bootstrap(operation).testWrites([name])
        }
    }

    /// If one member fails to join, the others still do, and clients are served.
    private func addOthers(_ operation: OpenOperation) async throws(OperationError) {
        let (members, view) = (MembershipChanger(operation), await operation.observe(.hosts))
        let release = view.agents[spec.host]?.activeRelease
        for name in operation.inventory.voters.map(\.name) where !operation.voters.contains(name) && view.agents[name] != nil {
            // Without data, that unit would bootstrap the cluster that its settings describe.
            if let unit = operation.inventory.adoptedUnit(of: name) {
                let add = Remedy.add(host: name).command(file: operation.coordinator.file)
                operation.console.log(name, "cannot rejoin under \(unit). To let it join under Covey's own unit: \(add)")
                continue
            }
            do throws(OperationError) {
                try await CertificateProvisioner(operation).provision([name])
                // A host's package may be newer than what the members run, and a recovery is no time for an upgrade.
                let isReady = view.agents[name]?.canStartActiveRelease == true && view.agents[name]?.activeRelease == release
                if !isReady { try await ReleaseDistributor(operation).stageAndActivate([name]) }
                try await members.add(name, tolerance: 0)
            } catch {
                if operation.runtime.isInterrupted { throw error }
                operation.console.log(name, "did not rejoin: \(error.text)")
                // A learner that never arrives would block the next one.
                if operation.record.membership?.member(named: name) != nil { try await members.removeLearner(name) }
            }
        }
    }

    private func logOutcome(_ operation: OpenOperation) async {
        let count = operation.voters.count
        let first = await operation.probeMembers(isDetailed: true).members[spec.host]
        let revision = first?.facts.map { " at revision \($0.revision)" } ?? ""
        operation.console.log(
            "\(operation.inventory.name) is serving\(revision): \(count) \(count == 1 ? "voter" : "voters"), can lose \((count - 1) / 2). "
                + "Existing watches must be restarted")
        if first?.isHealthy == true, first?.mayUseAuthentication == false {
            operation.console.log("authentication is off, as it was in the restored data")
        } else if operation.inventory.engine != .covey {
            operation.console.log("RESTART every client that has a password, such as Patroni: etcd never answers an old token")
        }
        for name in spec.distrusted where !operation.record.evicted.contains(name) {
            operation.console.log(
                name, "was excluded. If it is compromised: \(Remedy.evict(host: name).command(file: operation.coordinator.file))")
        }
        let missing = operation.inventory.voters.map(\.name).filter { !operation.voters.contains($0) && !spec.distrusted.contains($0) }
        guard !missing.isEmpty else { return }
        // That command adds all absent voters.
        let remedy = missing.first { operation.inventory.adoptedUnit(of: $0) != nil }.map { Remedy.add(host: $0) } ?? .apply
        operation.console.log(
            "not rejoined: \(missing.joined(separator: ", ")); once they are reachable, with or without their old data, run: "
                + remedy.command(file: operation.coordinator.file))
    }

    // MARK: Aborting

    package func abortImpact(_ coordinator: Coordinator, _ view: ClusterView) throws(OperationError) -> Impact {
        guard let open = view.record?.openOperation, view.ledger?.token == spec.token else { return Impact() }
        // Once the first member has its data, `covey apply` can do the rest.
        if view.dataOwner(on: spec.host) == .currentMember { return Impact() }
        let remedies = [Remedy.resume(operation: open.id), open.repeatedRestore ?? .recover]
        throw OperationError(
            .refused, text: "the old timeline has ended, which cannot be undone. Next: \(remedies.text(file: coordinator.file))")
    }

    package func abort(_ operation: OpenOperation) async throws(OperationError) {
        guard operation.record.membership?.token != spec.token else { return }
        let view = await operation.observe(.hosts)
        let names = operation.voters.filter { view.dataOwner(on: $0) == .currentMember }
        try await HostSteps(operation).start(names)
        let stopped = names.filter { view.agents[$0]?.isRunning == false }.joined(separator: ", ")
        if !stopped.isEmpty { operation.console.log("restarted the members on \(stopped) with their previous data") }
        guard view.agents[spec.host] != nil else { return }
        try await operation.step("discard-staged-data", on: spec.host, RPC.Agent.discardStagedData, request)
    }
}

extension Coordinator {
    /// The first member of a new timeline on `host`, with the IDs that its server will compute. `view`'s unreachable hosts are given up.
    package func newTimeline(on name: String, _ view: ClusterView, bump: Int64) throws(OperationError) -> ClusterRebuildSpec {
        guard let host = inventory.hosts.first(where: { $0.name == name }) else {
            throw OperationError(
                .refused, text: "\(name) is not a host in \(file). Add it, or: \(Remedy.pull.command(file: file))")
        }
        let token = Bootstrap.newToken(inventory.name, environment.runtime)
        let initial = InitialMembers(token: token, members: [(host.name, [host.peerURL])])
        var spec = ClusterRebuildSpec(
            host: name, peerUrl: host.peerURL, token: token, memberId: initial.members[0].id.rawValue, clusterId: initial.cluster.rawValue,
            ended: view.ledger?.token ?? "",
            bump: bump, lost: view.unreachable.keys.sorted())
        spec.distrusted = agents.excluded.sorted()
        spec.dropsLeases = true
        return spec
    }
}
