// Collects the facts for the safety checks from the agents, and evaluates them. Conditions that pass by themselves, such as a recent
// election, are waited for.

import Advice
import AgentProtocol
import BackupModel
import Inventory
import Protobuf
import Rules

package struct SafetyChecker: Sendable {
    private let coordinator: Coordinator
    /// Nil before the lock is taken.
    private let operation: OpenOperation?
    private var agents: AgentPool { coordinator.agents }
    private var runtime: any Runtime { coordinator.environment.runtime }

    /// In seconds. A member that has not caught up by then needs attention.
    private static let waitMax: Int64 = 60

    package init(_ coordinator: Coordinator) { (self.coordinator, operation) = (coordinator, nil) }
    package init(_ operation: OpenOperation) { (coordinator, self.operation) = (operation.coordinator, operation) }

    /// Throws if a check refuses. `view` is a full one. A recheck prints nothing, and leaves out the slow checks of disks and connections.
    @discardableResult
    package func run(
        _ context: SafetyCheckContext, _ overrides: SafetyCheckOverrides, _ view: ClusterView, isRecheck: Bool = false
    ) async throws(OperationError) -> SafetyCheckReport {
        try coordinator.checking { try view.checkMembersAreObservable() }
        var context = context
        context.allowsMixedAgents = view.record?.content.release(for: context.inventory) != nil
        if isRecheck { context.checks.removeAll { $0 == .disk } }
        var facts = await facts(context, view, isRecheck: isRecheck)
        if !facts.cutOff.isEmpty {
            // Members reconnect when a CA is retired, so the previous command may have left them apart for a moment.
            try await runtime.pause(.seconds(2), before: "making any change")
            facts = await self.facts(context, await coordinator.reader.observe(.full), isRecheck: isRecheck)
        }
        var waited: Int64 = 0
        while waited < Self.waitMax {
            let waits = context.waits(facts).filter { !overrides.checks.contains($0.check.rawValue) }
            guard let seconds = waits.map(\.seconds).max() else { break }
            for wait in waits { coordinator.console.log(wait.text) }
            await operation?.report { status in
                for wait in waits { status.record(.init(name: wait.check.rawValue, state: .waits, details: wait.text)) }
            }
            waited += seconds
            try await runtime.pause(.seconds(seconds), before: "making any change")
            let before = facts
            facts = await self.facts(context, await coordinator.reader.observe(.full), isRecheck: isRecheck)
            // An agent that probed later than the others would date the same election later.
            if facts.term == before.term, let age = before.sinceElection { facts.sinceElection = age + seconds }
        }
        let report = SafetyCheckReport(verdicts: context.verdicts(facts), overrides: overrides, term: facts.term)
        await operation?.report { $0.record(report) }
        if !isRecheck { coordinator.console.show(report.text) }
        guard report.refusals.isEmpty else { throw OperationError(.refused, text: report.refusal) }
        return report
    }

    private func facts(_ context: SafetyCheckContext, _ view: ClusterView, isRecheck: Bool) async -> SafetyFacts {
        var facts = SafetyFacts(voters: [:], hosts: [:])
        let inventory = context.inventory
        // A dead member that is being removed has no say.
        let voters = context.ledger.voters.filter { view.members[$0.name]?.isHealthy == true || !context.leaving.contains($0.name) }
        let healthy = voters.filter { view.members[$0.name]?.isHealthy == true }
        let known = (view.record?.hosts ?? []).filter { old in !inventory.hosts.contains { $0.name == old.name } } + inventory.hosts
        let checksCertificates = context.checks.contains(.certificates)
        // A member that has yet to move is not at the inventory's client URL. Its move verifies it.
        let moving = view.agents.filter(\.value.needsMove).map(\.key).filter { !context.joining.contains($0) }
        let all = await voters.concurrentMap { member in
            let host = known.first { $0.name == member.name && !moving.contains($0.name) }
            return await voter(member.name, view, checksCertificates ? host : nil, inventory)
        }
        for (member, voter) in zip(voters, all) {
            facts.voters[member.name] = voter
            if context.ignoresFullStore { facts.voters[member.name]?.alarms?.removeAll { $0.hasPrefix("NOSPACE") } }
        }
        let working = view.workingGroup(among: healthy.map(\.memberID))
        facts.cutOff = healthy.filter { !working.contains($0.memberID) }.map(\.name)
        if context.checks.contains(.hash) {
            let (revision, hashes) = await hashes(of: healthy.map(\.name), leaving: context.leaving)
            facts.hashRevision = revision
            for (name, hash) in hashes { facts.voters[name]?.hash = hash }
        }
        // What is wrong with a leaving host may be the reason for its removal.
        let staying = voters.map(\.name).filter { !context.leaving.contains($0) }
        let names = (staying + context.joining.filter { !staying.contains($0) }).filter { view.agents[$0] != nil }
        let measuresDisks = !isRecheck && context.checks.contains(.disk)
        for (name, host) in zip(names, await names.concurrentMap { await describe($0, inventory, view, measuresDisk: measuresDisks) }) {
            facts.hosts[name] = host
        }
        for name in context.leaving { facts.voters[name]?.certificates = nil }
        if context.checks.contains(.backup) {
            facts.backups = await backups(inventory, voters.map(\.name).filter { view.agents[$0] != nil })
        }
        guard !isRecheck else { return facts }
        let reports = staying.compactMap { view.agents[$0] }
        facts.sinceElection = ElectionMonitor.secondsSince(term: facts.term, reports, operation: view.record?.operation, now: runtime.now)
        facts.laggingVoters = LagMonitor.laggingVoters(of: reports, among: Set(healthy.map(\.name)))
        if checksCertificates {
            let hosts = inventory.hosts.filter { names.contains($0.name) && !moving.contains($0.name) }
            facts.connectivity = await ConnectivityProber(agents, inventory).connectivity(
                members: hosts.filter { staying.contains($0.name) && facts.voters[$0.name]?.isHealthy == true },
                joining: hosts.filter { !staying.contains($0.name) })
        }
        return facts
    }

    /// `host` is given if the certificate that its member presents is to be compared with the one on its disk.
    private func voter(_ name: String, _ view: ClusterView, _ host: Inventory.Host?, _ inventory: Inventory) async -> SafetyFacts.Voter {
        let member = view.members[name]
        var voter = SafetyFacts.Voter(isHealthy: member?.isHealthy == true, members: member?.members, alarms: member?.alarms)
        if let facts = member?.facts {
            (voter.leaderID, voter.term, voter.version, voter.storeBytes) = (facts.leaderID, facts.term, facts.version, facts.storeBytes)
            voter.lag = view.members.lag(of: name) ?? 0
        }
        guard let agent = view.agents[name] else { return voter }
        voter.certificates = Dictionary(
            agent.certificates.map { ($0.name, $0.notAfter - agent.wallClock / 1_000_000_000) }, uniquingKeysWith: min)
        if let host, voter.isHealthy, let serial = agent.certificates.first(where: { $0.name == "server" })?.serial {
            let prober = ConnectivityProber(agents, inventory)
            let port = prober.ports(of: host, locally: true).filter { $0.role == CARole.client.rawValue }
            let handshake = await prober.probe(from: name, port).first?.handshake
            voter.servesCertificateOnDisk = handshake?.serial == serial
            if let handshake, handshake.serial.isEmpty { voter.handshakeFailure = handshake.failure }
        }
        return voter
    }

    /// A host that does not respond has no free space, so the DISK check refuses it.
    private func describe(_ name: String, _ inventory: Inventory, _ view: ClusterView, measuresDisk: Bool) async -> SafetyFacts.Host? {
        do throws(OperationError) {
            let (facts, clock) = try await agents.describe(name, binary: inventory.installedBinary, runtime)
            var host = SafetyFacts.Host(
                agentVersion: facts.version, engineVersion: facts.engineVersion, clock: clock,
                isClockSynchronized: facts.isClockSynchronized)
            guard measuresDisk else { return host }
            // A member's own measurements make more syncs unnecessary, which would only slow it down.
            let known = view.agents[name].flatMap { $0.syncTime == 0 ? nil : $0.syncTime }
            let request = AgentPB.DescribeRequest(
                cluster: agents.cluster, dataDirectory: inventory.dataDirectory, measureDisk: known == nil)
            let response: AgentPB.DescribeResponse = try await agents.call(name, RPC.Agent.describe, request, seconds: 30)
            let measured = response.sanitized
            (host.freeBytes, host.diskBytes, host.syncTime) = (measured.diskFree, measured.diskSize, known ?? measured.syncTime)
            // A test that has failed without a result is not a fast disk.
            if measured.syncTime == 0 {
                let names = ["disk.writable", "disk.fdatasync", HealthProblem.missingMount.rawValue]
                host.diskError = measured.checks.first { names.contains($0.name) && $0.verdict == .fail }?.evidence.reported
            }
            return host
        } catch {
            coordinator.console.log(name, "cannot be checked: \(error.text)")
            return measuresDisk ? SafetyFacts.Host(diskBytes: 1 << 30) : nil
        }
    }

    /// The state of the backups, as the host that takes them reports it.
    private func backups(_ inventory: Inventory, _ hosts: [String]) async -> SafetyFacts.Backups? {
        guard let settings = inventory.backup else { return nil }
        let results = await hosts.concurrentResults { try await agents.backupReport(of: $0, seconds: 4) }
        let reports = results.compactMap { result -> BackupReport? in if case .success(let report) = result { report } else { nil } }
        let now = BackupTimestamp(nanoseconds: Int64(clamping: runtime.wall))
        return (reports.first(where: \.isTaking) ?? reports.first).map { SafetyFacts.Backups($0, settings.schedule, now: now) }
    }

    /// Hashes the members' data at one revision. Members that do not respond are missing. If one compacted in between, all are asked again.
    func hashes(of hosts: [String], leaving: [String] = []) async -> (revision: Int64, hashes: [String: SafetyFacts.Hash]) {
        var result: (revision: Int64, hashes: [String: SafetyFacts.Hash]) = (0, [:])
        for _ in 0..<4 {
            var reports = await hosts.concurrentMap { await agents.probeMember($0, isDetailed: false) }
            // A leaving member must not be able to choose a revision that the others have compacted.
            let staying = zip(hosts, reports).filter { !leaving.contains($0.0) }.map(\.1)
            if staying.count > 1 { reports = staying }
            guard let revision = reports.filter({ $0.state == .healthy }).map(\.revision).min() else { break }
            let seconds = coordinator.reader.storeTimeout(seconds: 60)
            let responses = await hosts.concurrentResults { host -> AgentPB.HashMemberResponse in
                try await agents.call(
                    host, RPC.Agent.hashMember, AgentPB.HashMemberRequest(revision: revision), seconds: seconds, policy: .probe)
            }
            result = (revision, [:])
            for case (let host, .success(let response)) in zip(hosts, responses) {
                result.hashes[host] = SafetyFacts.Hash(value: String(response.hash, radix: 16), compacted: response.compactRevision)
            }
            if result.hashes.count == hosts.count, Set(result.hashes.values.map(\.compacted)).count == 1 { break }
        }
        return result
    }

    /// Checks that the clocks of new hosts agree, and that they have the same versions.
    package func compareHosts(_ names: [String], _ inventory: Inventory) async throws(OperationError) {
        let all = Array(
            zip(names, try await names.concurrently { try await agents.describe($0, binary: inventory.installedBinary, runtime) }))
        func list(_ value: (AgentPB.DescribeResponse) -> String) -> String? {
            Set(all.map { value($0.1.facts) }).count > 1 ? all.map { "\($0.0) \(value($0.1.facts))" }.joined(separator: ", ") : nil
        }
        if let binary = inventory.installedBinary, let (name, _) = all.first(where: { $0.1.facts.engineVersion.isEmpty }) {
            throw OperationError(
                .refused,
                text:
                    "ENGINE: \(binary) on \(name) is not a working \(EtcdUpgradeCheck.known).\nInstall it there, or set "
                    + "spec.server.binary to another binary.")
        }
        let median = all.map(\.1.clock.offset).sorted()[all.count / 2]
        for (name, (_, clock)) in all where abs(clock.difference(from: median)) > HostClockReading.differenceMax {
            let remedy = Remedy.synchronizeClock(host: name)
            throw OperationError(
                .refused,
                text:
                    "CLOCK: the clock of \(name) differs by \(clock.difference(from: median) / 1_000_000) ms: \(remedy.command(file: ""))")
        }
        // The members then run the same release, whatever their hosts have installed.
        if coordinator.reader.record?.content.release(for: inventory) != nil { return }
        if let versions = list({ $0.version + ($0.engineVersion.isEmpty ? "" : ", etcd \($0.engineVersion)") }) {
            let advice = list({ $0.version }) == nil ? "Install the same etcd on all hosts." : sameBinaryAdvice
            throw OperationError(.refused, text: "VERSION: the hosts have different versions: \(versions).\n\(advice)")
        }
        if inventory.engine.binary == nil, inventory.artifact.file == nil,
            let digests = list({ String($0.binaryDigest.reported.prefix(12)) })
        {
            throw OperationError(.refused, text: "VERSION: the hosts have different binaries: \(digests).\n\(sameBinaryAdvice)")
        }
    }

    private var sameBinaryAdvice: String {
        "Install the same package on these hosts. If Covey has installed them, this gives them this machine's binary and restarts "
            + "no member: \(Remedy.enroll(host: "HOST...", .reinstalling).command(file: coordinator.file))"
    }
}
