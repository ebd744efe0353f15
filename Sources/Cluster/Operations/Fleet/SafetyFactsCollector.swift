// Collects the facts for the gates: every member's list of members, hash and alarms, and every host's disk, clock and version.

import BackupModel
import CoveyClient
import Inventory
import JSON
import Linux
import Planner
import Primitives
import Protobuf

package struct SafetyFactsCollector: FleetComponent {
    package let fleet: Fleet

    /// Disks and the connections between hosts take long to check, so the second look, under the claim, leaves them out.
    package func facts(_ context: SafetyCheckContext, _ view: Observation, isRecheck: Bool) async -> SafetyFacts {
        let ledger = context.ledger
        let present = inventory.hosts.filter(ledger.has) + ClusterReport.membersMissingFromInventory(inventory, ledger)
        let views = await fleet.members(present)
        let seen = view.agents
        var facts = SafetyFacts(voters: [:], hosts: [:])
        let voters = await present.concurrentMap { [self] host -> (String, SafetyFacts.Voter)? in
            // A dead member that is being removed has no say.
            guard let view = views[host.name], view.isHealthy || !context.leaving.contains(host.name) else { return nil }
            var voter = SafetyFacts.Voter(isHealthy: view.isHealthy)
            if let known = view.facts {
                voter.leaderID = known.leaderID
                voter.term = known.term
                voter.version = known.version
                voter.lag = views.lag(of: host.name) ?? 0
                voter.storeBytes = known.storeBytes
            }
            if view.isHealthy {
                voter.members = await memberList(host)
                voter.alarms = await alarms(host, voter.members ?? [])
            }
            if let agent = seen[host.name] {
                let now = Int64(Clock.wall() / 1_000_000_000)
                voter.certificates = Dictionary(
                    agent.certificates.map { ($0.name, $0.notAfter - now) }, uniquingKeysWith: { min($0, $1) })
                if view.isHealthy, let serial = agent.certificates.first(where: { $0.name == "server" })?.serial {
                    let shown = try? probe.handshake(host.address, host.clientPort, name: host.address, confirmed: false)
                    voter.servesCertificateOnDisk = shown.map { Hexadecimal.encode($0.serial) } == serial
                }
            }
            return (host.name, voter)
        }
        for case let (name, voter)? in voters { facts.voters[name] = voter }
        let ids = views.compactMapValues { $0.isHealthy && $0.facts?.isLearner == false ? $0.facts?.memberID : nil }
        let group = await fleet.quorum.peerConnectivity(views).group(among: Array(ids.values))
        facts.cutOff = ids.filter { !group.contains($0.value) }.keys.sorted()
        await settleMemberLists(present.filter { views[$0.name]?.isHealthy == true }, &facts)
        if context.checks.contains(.hash) { await hashes(present.filter { views[$0.name]?.isHealthy == true }, &facts) }
        let hosts = present.map(\.name).filter { facts.voters[$0] != nil } + context.joining
        facts.hosts = await describeAll(
            hosts.filter { seen[$0] != nil }, measuringDisks: !isRecheck && context.checks.contains(.disk),
            known: seen.compactMapValues { $0.syncTime == 0 ? nil : $0.syncTime })
        if context.checks.contains(.backup) { facts.backups = await backups(hosts.filter { seen[$0] != nil }) }
        guard !isRecheck else { return facts }
        facts.sinceElection = ElectionMonitor.secondsSince(
            term: facts.term, Array(seen.values), now: Int64(Clock.wall() / 1_000_000_000))
        facts.laggingVoters = LagMonitor.laggingVoters(of: Array(seen.values), among: Set(facts.voters.filter(\.value.isHealthy).keys))
        if context.checks.contains(.certificates) {
            // A host may be leaving precisely because nobody can reach it.
            let staying = present.filter {
                seen[$0.name] != nil && facts.voters[$0.name]?.isHealthy == true && !context.leaving.contains($0.name)
            }
            let joining = inventory.hosts.filter { context.joining.contains($0.name) && seen[$0.name] != nil }
            facts.connectivity = await fleet.handshakes.connectivity(members: staying, joining: joining)
        }
        return facts
    }

    /// The state of backups as the host that takes them reports it.
    private func backups(_ hosts: [String]) async -> SafetyFacts.Backups? {
        guard let backupSettings = inventory.backup else { return nil }
        let now = BackupTimestamp(nanoseconds: Int64(Clock.wall()))
        let reports = await hosts.concurrentMap { [self] host -> BackupReport? in
            // A host that does not answer does not take the backups now.
            (try? await fleet.query(BackupStatusQuery(), of: host, seconds: 4)).flatMap { BackupReport($0) }
        }
        let all = reports.compactMap { $0 }
        return (all.first(where: \.isTaking) ?? all.first).map { SafetyFacts.Backups($0, backupSettings.schedule, now: now) }
    }

    /// `known`: the sync times that members have measured themselves. Where these exist nothing is measured, because a hundred more
    /// syncs would only make the members wait.
    private func describeAll(_ names: [String], measuringDisks: Bool, known: [String: UInt64]) async -> [String: SafetyFacts.Host] {
        let all = await names.concurrentMap { [self] name -> (String, SafetyFacts.Host)? in
            // If the agent does not answer now, the steps will report it.
            guard let (plain, clock) = try? await fleet.describe(name) else { return nil }
            var host = SafetyFacts.Host(
                agentVersion: plain.version, engineVersion: plain.engineVersion, clock: clock,
                isClockSynchronized: plain.isClockSynchronized)
            if measuringDisks {
                let request = AgentPB.DescribeRequest(
                    cluster: cluster, dataDirectory: inventory.dataDirectory, measureDisk: known[name] == nil)
                guard
                    let measured: AgentPB.DescribeResponse = try? await agents.call(
                        name, RPC.Agent.describe, request, seconds: 30)
                else { return nil }
                host.freeBytes = measured.diskFree
                host.diskBytes = measured.diskSize
                host.syncTime = known[name] ?? measured.syncTime
            } else {
                host.freeBytes = UInt64(Int64.max)
            }
            return (name, host)
        }
        return Dictionary(all.compactMap { $0 }, uniquingKeysWith: { first, _ in first })
    }

    private func post(_ host: Inventory.Host, _ path: String, _ body: [JSONValue.Member] = [], seconds: UInt64 = 5)
        async -> JSONValue?
    {
        guard
            case .success(let response) = await memberHTTP.send(
                host.address, host.clientPort, path, .object(body), timeoutSeconds: seconds),
            response.status == 200
        else { return nil }
        return response.json
    }

    private func number(_ value: JSONValue?) -> UInt64 { value?.string.flatMap { UInt64($0) } ?? value?.uint64 ?? 0 }

    package func memberList(_ host: Inventory.Host) async -> [SafetyFacts.ListedMember]? {
        guard let json = await post(host, "/v3/cluster/member/list"), let list = json["members"]?.array else {
            return nil
        }
        return list.map { member in
            SafetyFacts.ListedMember(
                id: number(member["ID"]), name: member["name"]?.string ?? "",
                peerURL: (member["peerURLs"]?.array ?? []).compactMap(\.string).joined(separator: ","),
                isLearner: member["isLearner"]?.bool ?? false)
        }
    }

    /// Lists that are read one after the other can differ for a moment, for example when a new member has just reported its name.
    /// So they are read again.
    private func settleMemberLists(_ hosts: [Inventory.Host], _ facts: inout SafetyFacts) async {
        for _ in 0..<5 {
            let lists = hosts.compactMap { facts.voters[$0.name]?.members?.sorted { $0.id < $1.id } }
            guard let first = lists.first, !lists.allSatisfy({ $0 == first }) else { return }
            try? await Task.sleep(for: .milliseconds(300))  // tasks are not cancelled
            for host in hosts where facts.voters[host.name] != nil { facts.voters[host.name]?.members = await memberList(host) }
        }
    }

    private func alarms(_ host: Inventory.Host, _ list: [SafetyFacts.ListedMember]) async -> [String]? {
        guard let json = await post(host, "/v3/maintenance/alarm", [.init("action", .string("GET"))]) else {
            return nil
        }
        return (json["alarms"]?.array ?? []).map { alarm in
            let id = number(alarm["memberID"])
            let name = list.first { $0.id == id }?.name ?? String(id, radix: 16)
            return "\(alarm["alarm"]?.string ?? "an alarm of unknown kind") on \(name)"
        }
    }

    /// Hashes all members at the same revision. If one of them compacted in between, all are asked again.
    private func hashes(_ hosts: [Inventory.Host], _ facts: inout SafetyFacts) async {
        for _ in 0..<4 {
            let revisions = await hosts.concurrentMap { [self] host -> Int64? in
                // This read waits for a majority, so afterwards the member has applied what the others have.
                let key = JSONValue.string(Base64.encode([0]))
                return await post(host, "/v3/kv/range", [.init("key", key), .init("count_only", .bool(true))]).map {
                    Int64(clamping: number($0["header"]?["revision"]))
                }
            }
            guard let revision = revisions.compactMap({ $0 }).min() else { return }
            facts.hashRevision = revision
            let responses = await hosts.concurrentMap { [self] host -> SafetyFacts.Hash? in
                let request = agents.pendingRequests.begin("member \(host.name) (hashing its data)")
                defer { agents.pendingRequests.end(request) }
                // gRPC is used because some servers' JSON gateways only offer the hash of the whole file, which cannot be compared.
                // The gate reports members that do not answer.
                let response = try? await fleet.memberClient([host.name]).maintenance.hashKV(
                    HashKVRequest(revision: revision), CallOptions(deadline: .after(.seconds(60))))
                return response.map { SafetyFacts.Hash(value: String($0.hash, radix: 16), compacted: $0.compactRevision) }
            }
            for (host, hash) in zip(hosts, responses) { facts.voters[host.name]?.hash = hash }
            let all = hosts.compactMap { facts.voters[$0.name]?.hash }
            if all.count == hosts.count && Set(all.map(\.compacted)).count <= 1 { return }
        }
    }
}
