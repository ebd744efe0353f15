// `covey certs rotate-ca`: replaces a CA while clients and members keep working. `CARotation` derives each step from the CAs on this
// machine and from what the hosts report, so the rotation continues wherever it was interrupted.

import Advice
import AgentProtocol
import CLI
import Crypto
import Inventory
import JSON
import Linux
import Operations
import Primitives
import Protobuf
import Rules

package struct CARotationProcedure: Procedure {
    package static let kind = "rotate-ca"

    let role: CAKind
    /// The CA to replace. A new one is created only while this one still issues certificates.
    package var from: String
    /// For how many seconds no client may have used a certificate of the old CA before it is distrusted.
    let quietPeriod: Int64
    /// Clients that may lose access, by name or address.
    let waived: Set<String>
    /// The old key may have been stolen, so it does not cross-sign the new CA, and no client is waited for.
    let isCompromised: Bool
    /// Otherwise they count as stolen together with a compromised CA, because they can decrypt it.
    package var areBackupKeysSafe = false
    /// A host never has a CA's own key, so nobody is shut out who has one.
    package var followsEviction = false
    fileprivate var shutsOutKeyHolders: Bool { isCompromised && !followsEviction }
    package var overrides = SafetyCheckOverrides()
    /// What the caller has not yet had confirmed.
    package var losses: [Loss] = []

    /// Continues the rotation that is under way, or begins one. After a theft it does both, because every existing key is suspect.
    package init(_ role: CAKind, in directory: StateDirectory, quietPeriod: Int64, waived: Set<String>, isCompromised: Bool)
        throws(OperationError)
    {
        let names = try Self.store(role, in: directory).names
        (self.role, from) = (role, (isCompromised ? names.next : names.previous) ?? names.current)
        (self.quietPeriod, self.waived, self.isCompromised) = (quietPeriod, waived, isCompromised)
    }

    package var arguments: [String] { [role.rawValue] }

    package var options: OperationOptions {
        var options = OperationOptions(overrides)
        options.rotation = .init(from: from, quietSeconds: quietPeriod, waived: waived.sorted(), isCompromised: isCompromised)
        options.rotation?.followsEviction = followsEviction
        return options
    }

    package init(_ arguments: [String], _ options: OperationOptions) throws(OperationError) {
        guard let role = arguments.first.flatMap({ CAKind(rawValue: $0) }), let rotation = options.rotation else {
            throw OperationError(text: "the recorded arguments of the CA rotation are invalid")
        }
        self.role = role
        from = rotation.from
        quietPeriod = rotation.quietSeconds
        waived = Set(rotation.waived)
        isCompromised = rotation.isCompromised
        followsEviction = rotation.followsEviction
        overrides = options.overrides
    }

    package static func store(_ role: CAKind, in directory: StateDirectory) throws(OperationError) -> CAStore {
        do { return try CAStore(directory.pki, role, on: directory.disk) } catch { throw OperationError(error) }
    }

    /// Why Covey cannot rotate this CA; nil if it can.
    package static func obstacle(_ role: CAKind, _ inventory: Inventory) -> String? {
        guard let settings = CARole(rawValue: role.rawValue)?.settings(inventory) else { return nil }
        if settings.isNone { return "spec.tls.\(role.rawValue)CA has mode none: there is no CA to rotate." }
        guard settings.files != nil || settings.externalDirectory != nil else { return nil }
        return "spec.tls.\(role.rawValue)CA has mode \(settings.externalDirectory == nil ? "files" : "external"): this CA is managed "
            + "externally. To rotate it, put both CAs into the bundle, reissue the certificates, then remove the old "
            + "CA from the bundle"
    }

    package func propose(_ coordinator: Coordinator, _ view: ClusterView, isResuming: Bool) async throws(OperationError) -> Proposal {
        guard coordinator.environment.certificates != nil else { throw OperatorCertificateGrant.missingCAKeysFailure }
        let membership = try coordinator.checking { try view.activeMembership() }
        let inventory = view.record?.inventory.inventory ?? coordinator.inventory
        if !shutsOutKeyHolders, let holder = view.record?.exposedCAs.first(where: { $0.role == CAKind.agent.rawValue })?.holder {
            let refusal = Refusal(
                "ACCESS", "this rotation would pass the new CA on to the former operator \(holder)", "Finish that departure",
                .revokeOperator(holder, rotatingCAs: true))
            throw OperationError(refusal, file: coordinator.file)
        }
        if !shutsOutKeyHolders { try checkCanShare(coordinator, view) }
        // A host that does not learn of the new CA would reject all others.
        let unreachable = (role == .agent ? coordinator.agents.hosts : membership.members.map(\.name)).filter { view.agents[$0] == nil }
        guard unreachable.isEmpty else {
            let members = unreachable.filter { membership.member(named: $0) != nil }
            let removal =
                members.isEmpty
                ? "delete them from \(coordinator.file) and apply it" : Remedy.remove(hosts: members).command(file: coordinator.file)
            throw OperationError(
                .refused,
                text: "the agents on \(unreachable.joined(separator: ", ")) are unreachable, but every host must receive the new CA. "
                    + "Start the agents. If the hosts are lost: \(removal)")
        }
        try coordinator.environment.checkOwnClock(view)
        let undone = try undoneRotations(coordinator.environment, view)
        if role != .agent { try coordinator.checking { try view.checkEngine(of: inventory, on: membership.members.map(\.name)) } }
        if role != .agent, undone.isEmpty {
            _ = try CertificateProvisioner.issuer(for: "the rotation", inventory, view, coordinator.environment)
            try CertificateProvisioner.checkCanProvision(membership.members.map(\.name), inventory, view, coordinator.environment)
        }
        let restartsMembers = role != .agent && inventory.engine.binary != nil
        if restartsMembers { try inventory.refuseToStop(membership.voters.map(\.name)) }
        var impact = Impact.restarting(among: membership.voters.count)
        // Certificates can be replaced without a quorum. A stolen key must not wait for one, and an expired CA prevents one.
        let cas = (coordinator.environment.certificates as? LocalCertificateIssuer)?.cas
        let isExpired = view.agents.values.contains { $0.certificates.contains { $0.notAfter <= coordinator.environment.runtime.now } }
        if isCompromised || !undone.isEmpty || cas?.hasExpired(role) == true || isResuming && isExpired {
            impact.tolerance = max(0, min(impact.tolerance ?? 0, view.tolerance(of: membership.voters.map(\.memberID))))
        } else {
            impact = try await coordinator.checkRestart(
                view, checks: [.quorum, .members, .certificates, .clock], overrides: options.overrides, isResuming: isResuming)
        }
        if !restartsMembers { impact = Impact() }
        let stopsAll = !undone.isEmpty || restartsMembers && cas?.hasExpired(role) == true
        if stopsAll, !impact.losses.contains(.outage) { impact.losses.append(.outage) }
        let dropsClientCA = undone.contains { $0.role == .client && !$0.distrusted.isEmpty }
        if dropsClientCA { impact.losses.append(.distrustUnknownCA) }
        if !isCompromised, !dropsClientCA, try dropsUnknownClientCA(coordinator, view) { impact.losses.append(.distrustUnknownCA) }
        // Without the key there is no cross certificate, so clients reject the members until they have the new CA.
        if !isCompromised, role == .client, coordinator.environment.certificates?.lostCAs.contains(.client) == true {
            impact.losses.append(.replaceCA(.client))
        }
        impact.losses += losses
        if isCompromised, role == .client { impact.losses.append(.clientCA) }
        if impact.losses.contains(.clientCA) || impact.losses.contains(.replaceCA(.client)) {
            impact.losses += Loss.applicationsOfClientCA(view.record?.content)
        }
        if role == .client, !isCompromised { impact.losses += try Self.lossesOfFormerCAs(coordinator, view) }
        var proposal = Proposal(impact: impact)
        proposal.ignoresPause = isCompromised || view.record?.exposedCAs.contains { $0.role == role.rawValue } == true
        if shutsOutKeyHolders, !isResuming { proposal.change = { $0.cutOffKeys(sparingCurrent: areBackupKeysSafe) } }
        return proposal
    }

    /// An application that runs on with a former CA depends on its cross-certificate. Nothing shows when it was started.
    package static func lossesOfFormerCAs(_ coordinator: Coordinator, _ view: ClusterView) throws(OperationError) -> [Loss] {
        guard let issuer = coordinator.environment.certificates as? LocalCertificateIssuer, let record = view.record?.content,
            obstacle(.client, record.inventory.inventory) == nil, case let store = try store(.client, in: issuer.cas.directory),
            store.names.previous == nil
        else { return [] }
        var conditions: [String] = []
        if let oldest = try coordinator.checking({ try store.oldestBridgedCA(now: issuer.cas.now) }) {
            conditions.append("it was RESTARTED since \(oldest) was replaced")
        }
        if store.current.secondsLeft(now: issuer.cas.now) < 365 * 86_400 {
            conditions.append(
                "you RESTART it after this rotation, and before the old CA expires on \(UTCTime.text(store.current.notAfter))")
        }
        let reason = "unless \(conditions.joined(separator: ", and ")). Most clients read CAs only at their start"
        return conditions.isEmpty ? [] : record.applicationsThatKeepCAs.map { .application($0, reason) }
    }

    /// Otherwise the CAs would be split between two machines, and neither could do every repair.
    private func checkCanShare(_ coordinator: Coordinator, _ view: ClusterView) throws(OperationError) {
        guard let issuer = coordinator.environment.certificates as? LocalCertificateIssuer, let record = view.record?.content,
            let notice = try coordinator.checking({ try SharedCAs(issuer.cas.directory).exclusionNotice(record) })
        else { return }
        let takeOver = Remedy.rotateCA(role: issuer.lostCAs.first?.rawValue, isCompromised: true).command(file: coordinator.file)
        throw OperationError(
            .refused, text: "ACCESS: \(notice)\nOnly if their machine and their recovery kit are lost, shut both out: \(takeOver)")
    }

    private func undoneRotations(_ environment: Environment, _ view: ClusterView) throws(OperationError) -> [UndoneRotation] {
        guard role != .agent, let issuer = environment.certificates as? LocalCertificateIssuer else { return [] }
        return try UndoneRotation.find(in: issuer.cas.directory, view)
    }

    /// Another machine may have left a rotation unfinished, for clients that still have certificates from an older CA.
    private func dropsUnknownClientCA(_ coordinator: Coordinator, _ view: ClusterView) throws(OperationError) -> Bool {
        guard role == .client, let issuer = coordinator.environment.certificates as? LocalCertificateIssuer else { return false }
        let store = try Self.store(role, in: issuer.cas.directory)
        return !store.inherited.isEmpty
            || (view.ledger?.voters ?? []).isMajority { voter in
                view.agents[voter.name]?.clientTrustDigests.contains { store.name(of: $0) == $0 } == true
            }
    }

    package func phases(_ operation: OpenOperation) async throws(OperationError) -> [Phase] {
        let steps = try CARotationSteps(self, role, operation)
        let undone = operation.record.allows(.outage) ? try undoneRotations(operation.environment, await operation.observe(.hosts)) : []
        let redo = Phase("rollback", "the members have the CAs from before the rollback again") {
            try await UndoneRotation.redo(undone, operation)
            for other in undone { try await CARotationSteps(self, CAKind(other.role), operation).replaceIntermediatesOfSpares() }
            await waitForReconnection(operation)
        }
        return (undone.isEmpty ? [] : [redo]) + [
            Phase("trust", "every host trusts the new CA") {
                try await steps.advance(through: .trust)
                for other in try steps.prerequisites() { try await other.advance(through: .trust) }
            },
            Phase("issue", "every host has certificates from the new CA") {
                try await steps.advance(through: .issue)
                try await steps.startStoppedMembers()
            },
            Phase("distrust", outcome: { steps.outcome }) {
                try await steps.advance(through: .distrust)
                if role == .peer { await waitForReconnection(operation) }
            },
        ]
    }

    /// Members end the connections that a distrusted CA had certified, and the next command would find them disconnected.
    private func waitForReconnection(_ operation: OpenOperation) async {
        // A member notices within a second, and gives open calls one more. Until then, the old connections look like new ones.
        await operation.runtime.sleep(.milliseconds(2_500))
        let ids = operation.record.membership?.voters.map(\.memberID) ?? []
        do throws(OperationError) {
            try await operation.wait(seconds: 10, "not all members have reconnected to each other") {
                let view = await operation.probeMembers(isDetailed: true)
                return view.workingGroup(among: ids).count == operation.voters.count { view.members[$0]?.isReachable == true }
            }
        } catch {
            // The rotation is complete, and the members may have been cut off before it began.
            operation.console.log("! \(error.text); see: \(Remedy.show(.status))")
        }
    }
}

/// Carries out the steps of `CARotation` for one CA.
private struct CARotationSteps: Sendable {
    private let rotation: CARotationProcedure
    private let role: CAKind
    private let operation: OpenOperation
    private let issuer: LocalCertificateIssuer

    init(_ rotation: CARotationProcedure, _ role: CAKind, _ operation: OpenOperation) throws(OperationError) {
        guard let issuer = operation.environment.certificates as? LocalCertificateIssuer else {
            throw OperatorCertificateGrant.missingCAKeysFailure
        }
        (self.rotation, self.role, self.operation, self.issuer) = (rotation, role, operation, issuer)
    }

    private var inventory: Inventory { operation.inventory }
    private var members: [String] { operation.record.membership?.members.map(\.name) ?? [] }
    private func store() throws(OperationError) -> CAStore { try CARotationProcedure.store(role, in: issuer.cas.directory) }

    var outcome: String {
        do throws(OperationError) {
            if let previous = try store().names.previous {
                let again = Remedy.rotateCA(role: role.rawValue).command(file: operation.coordinator.file)
                return "POSTPONED: clients still need \(previous). When they have new certificates, run: \(again)"
            }
            return "\(role == .agent ? "no agent" : "no member") accepts certificates from the old CA any more"
        } catch { return error.text }
    }

    /// When the operator issues the leaves, a host gets all of them at once. So after `covey host enroll --reclaim`, the other member CA
    /// must also be replaced by one that has a key. A host's own intermediate CA is useless only once its root has expired.
    func prerequisites() throws -> [CARotationSteps] {
        guard role != .agent else { return [] }
        let unusable = CARole.issuedByCovey(inventory).map { CAKind($0) }.filter {
            inventory.renewsOnHosts ? issuer.cas.hasExpired($0) : issuer.cas.localCA($0) == nil
        }
        return try unusable.map { try CARotationSteps(rotation, $0, operation) }
    }

    func advance(through last: CARotation.Stage) async throws {
        // etcd would not rejoin with certificates from an expired CA, so it stays down until all members have new ones.
        if role != .agent, inventory.engine.binary != nil, issuer.cas.hasExpired(role), operation.record.allows(.outage) {
            try await operation.pass(Self.membersStopped)
        }
        var previous: CARotation.Step?
        while true {
            var store = try store()
            try await share()
            if let role = CARole(rawValue: role.rawValue) { try await CertificateProvisioner(operation).recordRotation(role) }
            if role == .agent, store.previous != nil { try await recordBackupCAs(store) }
            if role == .client {
                let ends = try store.crossCertificates(validAt: issuer.cas.now).map(\.notAfter)
                if ends != operation.record.formerClientCAEnds { try await operation.commit { $0.formerClientCAEnds = ends } }
                try await ConnectorSteps(operation).certify()
            }
            let hosts = try await trustedCAs(store)
            let mayBegin = store.names.current == rotation.from || issuer.cas.localCA(role) == nil
            guard CARotation.stage(store.names, hosts) ?? .trust <= last else { return }
            var step = CARotation.next(store.names, hosts, mayBegin: mayBegin)
            if case .trust(_, let caSet) = step, caSet == [store.names.current], !rotation.isCompromised {
                if role == .client { try await ConnectorSteps(operation).waitForCertificates() }
                step = CARotation.next(store.names, hosts, waiting: try await dependentClients(store), mayBegin: mayBegin)
            }
            guard step != previous else {
                throw OperationError(
                    .stopped,
                    text: "the CA rotation is stuck: step \(step) ran, but the hosts report no change. Run: \(Remedy.show(.diagnosis))")
            }
            previous = step
            try operation.runtime.checkInterruption(before: "the next step of the rotation")
            switch step {
            case .make: try await createCA(&store)
            case .trust(let names, let caSet):
                if role == .client, caSet == [store.names.current] { try await revokeBeforeRestart(store) }
                try await trust(store.bundle(of: caSet), on: names)
            case .activate: try await activate(&store)
            case .reissue(let names): try await reissue(names)
            case .wait(let clients):
                if role == .client { try await withholdPreviousCAFromClients(store) }
                return show(clients, needing: store.names.previous ?? "")
            case .retire:
                try await revokeGrants(ofPrevious: store)
                if role == .agent { showUnlistedHosts() }
                let old = try operation.record.replacedCAs(role) + store.inherited + [store.previous].compactMap(\.self)
                let fingerprints = Set(old.map { Hexadecimal.encode($0.fingerprint) })
                let endsEarlierBackups = try role == .agent && store.backupCAs().isEmpty
                try await operation.commit { [now = operation.runtime.now] in
                    $0.distrust(fingerprints, of: role)
                    if endsEarlierBackups { AgentAllowlist.forgetFormerSigners(in: &$0, now: now) }
                }
                try store.distrust(Array(fingerprints))
                try reloadCredentials()
            case .done:
                // A spare's intermediate CA was installed together with a bundle that still had the old CA.
                if last == .distrust, role != .agent { try await replaceIntermediatesOfSpares() }
                return
            }
        }
    }

    // MARK: This machine

    private func share() async throws {
        let shared = SharedCAs(issuer.cas.directory)
        guard let update = try shared.update(replacing: operation.record.sharedCAs) else { return }
        try await operation.commit { $0.sharedCAs = update }
        try shared.adopt(update)
    }

    private func createCA(_ store: inout CAStore) async throws {
        operation.noteChange()
        try await operation.commit { $0.hasRecoveryKit = false }
        if rotation.shutsOutKeyHolders { try SharedCAs(issuer.cas.directory).replaceKey() }
        let lifetime = CARole(rawValue: role.rawValue).map { $0.settings(inventory).lifetime / GoDuration.second } ?? 10 * 365 * 86_400
        try store.createNext(now: operation.runtime.now, seconds: lifetime)
        try reloadCredentials()
        operation.console.log("created \(store.names.next ?? ""); it does not issue certificates yet")
    }

    private func activate(_ store: inout CAStore) async throws {
        operation.noteChange()
        let serials = (try operatorCertificates() + operation.record.credentials.filter { $0.ca == role.rawValue }).map(\.serial)
        try store.promoteNext(isBridged: !rotation.isCompromised, operators: Set(serials).sorted(), now: operation.runtime.now)
        try reloadCredentials()
        // This commits a record with the signature of the operator's new certificate. Every later step first sends it to its host, so no
        // host distrusts the old agent CA while its record still depends on it.
        try await operation.pass("activate-ca \(store.names.current)")
        operation.console.log("every host trusts both CAs; \(store.names.current) now issues the certificates")
    }

    /// Clients get new files while the rotation waits for them, and would otherwise trust the old CA beyond its end.
    private func withholdPreviousCAFromClients(_ store: CAStore) async throws {
        try store.markPreviousAsUnused()
        try await share()
        try reloadCredentials()
        try await ConnectorSteps(operation).certify()
    }

    /// Hosts prune only the backups that they can verify.
    private func recordBackupCAs(_ store: CAStore) async throws {
        let earlier = try store.backupCAs()
        guard try operation.record.backupCAs(before: [store.current]).map(\.pem) != earlier.map(\.pem) else { return }
        try await operation.commit { $0.setBackupCAs(earlier, before: store.current) }
    }

    /// Loading the CAs also updates the operator's own certificates and CA bundles, which the next connections must use.
    private func reloadCredentials() throws {
        try issuer.reload()
        if role == .agent { operation.environment.transport.close() }
    }

    // MARK: Hosts

    private func trustedCAs(_ store: CAStore) async throws(OperationError) -> [String: CARotation.Host] {
        let names = role == .agent ? operation.agents.hosts : members
        let reports = try await names.concurrently { name -> CARotation.Host in
            let request = AgentPB.GetTrustedCAsRequest(role: role.rawValue)
            let cas: AgentPB.TrustedCAs = try await operation.agents.call(name, RPC.Agent.getTrustedCAs, request)
            // The agents of earlier releases report only names.
            let known = cas.trustedFingerprints.map(store.name(of:))
            return CARotation.Host(
                trusts: cas.trusts.map { Set(known.isEmpty ? $0.names : known) }, accepts: cas.accepts.map { Set($0.names) },
                issuers: Set(cas.issuers))
        }
        return Dictionary(zip(names, reports)) { first, _ in first }
    }

    /// Each host checks the new bundle on its own port, and restores the old one if that fails.
    private func trust(_ bundle: [UInt8], on hosts: [String]) async throws(OperationError) {
        for host in hosts {
            let response = try await CertificateProvisioner(operation).trust(bundle, for: role, on: host)
            operation.console.log(host, response.evidence.reported)
        }
        // etcd reads its CA bundles only when it starts.
        guard role != .agent, inventory.engine.binary != nil else { return }
        if areMembersStopped { return try await HostSteps(operation).stop(members) }
        try await MemberRestarter(operation).roll(Set(hosts), into: .unchanged)
    }

    private static let (membersStopped, membersStarted) = ("stop-members", "start-members")
    private var areMembersStopped: Bool { operation.hasPassed(Self.membersStopped) && !operation.hasPassed(Self.membersStarted) }

    func startStoppedMembers() async throws(OperationError) {
        guard areMembersStopped else { return }
        try await HostSteps(operation).start(members)
        for name in members { try await HostSteps(operation).waitUntilHealthy(name) }
        try await operation.pass(Self.membersStarted)
    }

    private func reissue(_ hosts: [String]) async throws {
        guard role != .agent else {
            for host in hosts { try await replaceAgentCertificate(of: host) }
            return
        }
        let provisioner = CertificateProvisioner(operation)
        try await replaceIntermediatesOfSpares()
        if !inventory.renewsOnHosts { _ = try await removeIntermediates(from: hosts) }
        for host in hosts {
            try await provisioner.provision([host], isForced: true)
            try await provisioner.verifyServedCertificates(host)
            operation.console.log(host, "presents certificates from the new CA")
        }
    }

    /// The old ones are revoked, so that a spare that is unreachable now cannot become a member until it has new ones.
    func replaceIntermediatesOfSpares() async throws(OperationError) {
        let names = operation.record.hosts.map(\.name).filter { !members.contains($0) }
        let old = operation.record.issued.filter { $0.ca == role.rawValue && names.contains($0.owner) }
        // A former member has no valid ones to replace. A spare that gets none now gets them when it becomes a member.
        let canIssue = operation.environment.certificates?.lostCAs.isEmpty == true
        if !old.isEmpty { try await operation.commit { [now = operation.runtime.now] in $0.revoke(old, now: now) } }
        let spares = try await removeIntermediates(from: names).filter { name in canIssue && old.contains { $0.owner == name } }
        if !spares.isEmpty { try await CertificateProvisioner(operation).installIntermediates(spares) }
    }

    /// Returns the hosts that had an intermediate of this CA.
    private func removeIntermediates(from hosts: [String]) async throws(OperationError) -> [String] {
        guard !hosts.isEmpty else { return [] }
        let view = await operation.observe(.hosts)
        let holding = hosts.filter { view.agents[$0]?.intermediates.contains { $0.name == role.rawValue } == true }
        for host in holding {
            try await operation.step("install-ca", on: host, RPC.Agent.installCA) {
                AgentPB.InstallCARequest(header: $0, role: role.rawValue)
            }
        }
        return holding
    }

    private func replaceAgentCertificate(of name: String) async throws {
        let host = try operation.coordinator.inventory.hosts.first { $0.name == name } ?? operation.host(name)
        let response = try await operation.step(
            "identity-key", on: name, RPC.Agent.requestCertificates, returning: AgentPB.RequestCertificatesResponse.self, changesHost: false
        ) { AgentPB.RequestCertificatesRequest(header: $0, names: [AgentIdentity.name]) }
        let leaf = try issuer.cas.issueAgent(host, response.requests.first?.pem ?? [])
        let entry = AgentPB.IssuedCertificate(leaf, by: .agent, owner: name)
        try await operation.commit {
            $0.issued.append(entry)
            $0.agents.add(.init(entry))
        }
        let file = AgentPB.CertificateFile(name: AgentIdentity.name, pem: leaf.pem + issuer.cas.crossCertificate(.agent))
        // Not repeatable, because the first call has already moved the key.
        let result = try await operation.step("identity", on: name, RPC.Agent.installCertificates, policy: .once) {
            AgentPB.InstallCertificatesRequest(header: $0, certificates: [file])
        }
        operation.console.log(name, "agent certificate renewed, \(result.evidence.reported)")
    }

    // MARK: Clients

    /// The clients that would be rejected without the previous CA. A member that cannot report its clients counts as one.
    private func dependentClients(_ store: CAStore) async throws -> [CARotation.Client] {
        guard let previous = store.names.previous, role != .peer else { return [] }
        if role == .agent {
            // Full operators fetch the new CA themselves.
            let (valid, old) = (try operatorCertificates(), try store.previousOperatorSerials())
            let ready = valid.filter { $0.isOfFullOperator || !old.contains($0.serial) }
            let names = Set(valid.compactMap(\.operatorName)).subtracting(ready.compactMap(\.operatorName)).sorted()
            return names.filter { !rotation.waived.contains($0) }.map { CARotation.Client(name: $0, address: "", age: 0) }
        }
        let applications = Applications(await operation.probeMembers(isDetailed: true), now: operation.runtime.now)
        let credentials = operation.record.credentials
        let successors = successors(store)
        let outdated = credentials.filter { $0.notAfter > operation.runtime.now && !successors.contains($0) }
        let replaced = outdated.filter { one in
            successors.contains { $0.owner == one.owner && $0.connector == one.connector && applications?.canSwitch(to: $0) != false }
        }
        let names = Dictionary(credentials.map { ($0.serial, $0.application ?? "") }) { first, _ in first }
        // Others may be on any number of hosts, or in any number of processes, so only the quiet period shows that none is in use.
        let fetched = Set(replaced.filter { !$0.connector.isEmpty && applications?.rereadsFiles($0) == true }.map(\.serial))
        var clients: [CARotation.Client] = []
        for (member, usage) in await operation.agents.clientCertificateUsage(of: members) {
            if let usage {
                clients += usage.clientsDependingOn(
                    previous, of: member, quiet: rotation.quietPeriod, waived: rotation.waived, replaced: fetched, names: names)
            } else if !rotation.waived.contains(member) {
                clients.append(
                    CARotation.Client(
                        name: "(\(member) does not report its clients: --waive \(member) skips them)", address: member, age: 0))
            }
        }
        // An application may be idle for longer than any quiet period.
        for credential in outdated where !replaced.contains(credential) {
            guard let name = credential.application, !rotation.waived.contains(name), !clients.contains(where: { $0.name == name }) else {
                continue
            }
            let holder = applications?.holder(of: credential) ?? name
            if !rotation.waived.contains(holder) { clients.append(CARotation.Client(name: holder, address: "", age: nil)) }
        }
        var seen: Set<String> = []
        return clients.filter { seen.insert("\($0.name) \($0.address)").inserted }
    }

    /// The operators' and applications' certificates of this CA that are neither expired nor revoked.
    private func operatorCertificates() throws(PKIError) -> [AgentPB.IssuedCertificate] {
        let cas = issuer.cas
        let revoked = Set(operation.record.revoked.map(\.serial))
        return try (cas.issuedIndex.all(now: cas.now) + operation.record.issued).filter {
            $0.ca == role.rawValue && !$0.belongsToHost && $0.notAfter > cas.now && !revoked.contains($0.serial)
        }
    }

    /// Nil for a certificate of release 0.1.0, or one that was issued without the cluster. Those are neither relied on nor revoked.
    private func isOfCurrentCA(_ credential: AgentPB.IssuedCertificate, _ store: CAStore) -> Bool? {
        credential.cas.first.map { $0 == Hexadecimal.encode(store.current.fingerprint) }
    }

    /// Another operator may have used the previous CA after it was replaced here.
    private func serialsOfPrevious(_ store: CAStore) throws -> Set<String> {
        let later = operation.record.credentials.filter { $0.ca == role.rawValue && isOfCurrentCA($0, store) == false }
        return try store.previousOperatorSerials().union(later.map(\.serial))
    }

    private func successors(_ store: CAStore) -> [AgentPB.IssuedCertificate] {
        operation.record.credentials.filter { $0.notAfter > operation.runtime.now && isOfCurrentCA($0, store) == true }
    }

    /// etcd is about to be restarted. If the applications' old certificates were revoked afterwards, it would seem to need that again.
    private func revokeBeforeRestart(_ store: CAStore) async throws {
        guard inventory.engine != .covey, case let old = try serialsOfPrevious(store) else { return }
        let renewed = successors(store).map(\.owner)
        let superseded = operation.record.credentials.filter { old.contains($0.serial) && renewed.contains($0.owner) }
        if !superseded.isEmpty { try await operation.commit { [now = operation.runtime.now] in $0.revoke(superseded, now: now) } }
    }

    /// So that the record does not list anybody whom the rotation has shut out.
    private func revokeGrants(ofPrevious store: CAStore) async throws {
        let old = try serialsOfPrevious(store)
        let own = ClusterCAs.grantedName(issuer.cas.directory) ?? OperatorCertificateGrant.root
        let others = operation.record.issued.filter { old.contains($0.serial) && $0.operatorName != own }
        let withAgentAccess = operation.record.issued.filter { $0.ca == CAKind.agent.rawValue }.map(\.owner)
        let ended = others.filter { rotation.isCompromised || !$0.isOfFullOperator || !withAgentAccess.contains($0.owner) }
        let renewed = try operatorCertificates().filter { !old.contains($0.serial) }.map(\.owner)
        if case let owners = Set(others.map(\.owner)).subtracting(renewed).sorted(), !owners.isEmpty {
            operation.console.log("! these have only certificates of the old CA, and need new ones: \(owners.joined(separator: ", "))")
        }
        guard !ended.isEmpty else { return }
        let shutOut = try ShutOutOperators(ended, in: issuer.cas.directory, inventory)
        try await operation.commit { [now = operation.runtime.now] in shutOut.apply(to: &$0, now: now) }
    }

    private func showUnlistedHosts() {
        guard case let names = operation.record.unlistedHosts, !names.isEmpty else { return }
        let advice = rotation.shutsOutKeyHolders ? "Anyone with its key is root there, so reinstall them" : "Enroll them again"
        operation.console.log(
            "! these machines are not in the inventory, and keep the old CA: \(names.joined(separator: ", ")). \(advice) before any use")
    }

    private func show(_ clients: [CARotation.Client], needing ca: String) {
        let unseen = inventory.engine == .covey ? "not with a new one" : "unknown with etcd: --waive it once it has loaded new files"
        let rows = clients.map {
            [$0.name.reported, $0.address.reported, $0.age.map { $0 == 0 ? "now" : "\($0) s ago" } ?? unseen]
        }
        operation.console.show(TextTable.text([["STILL NEEDS \(ca.uppercased())", "ADDRESS", "SEEN"]] + rows))
    }
}

extension AgentPool {
    /// The usage is nil if the member does not respond, or runs etcd, which does not record its clients.
    package func clientCertificateUsage(of members: [String]) async -> [(member: String, usage: ClientCertificateUsage?)] {
        await members.sorted().concurrentMap { member in
            // Callers treat a missing report as unknown, and never as "no clients".
            let json = try? JSONValue(parsing: await self.memberPage("/covey/clients", of: member))
            return (member, json.flatMap { ClientCertificateUsage($0) })
        }
    }
}

extension OperatorCertificateGrant {
    package static let missingCAKeysFailure = OperationError(
        .refused,
        text:
            "this command needs the CA keys; ask a full operator (\(Remedy.show(.operators))), "
            + "or restore them here: \(Remedy.importRecoveryKit())"
    )
}
