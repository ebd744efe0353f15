// Observes a cluster through its agents. It keeps the newest verified record, and follows it to hosts that the inventory does not list, so
// that a stale file cannot hide the real cluster.

import AgentProtocol
import BackupModel
import Inventory
import Primitives
import Rules
import Synchronization

package final class ClusterReader: Sendable {
    package enum Detail: Sendable {
        /// Only the agents' reports.
        case hosts
        /// Also each member's health.
        case health
        /// Also the member lists, the connections between members, and the alarms.
        case full
    }

    package let agents: AgentPool
    private let environment: Environment
    private let newest: Mutex<VerifiedRecord?>
    /// The record that an operator's machine had when the command began.
    private let stored: VerifiedRecord?
    /// The largest store that a member has reported. It is kept because a member that restarts reports nothing.
    private let largestStore = Mutex<Int64?>(nil)

    package init(_ agents: AgentPool, _ environment: Environment) throws(OperationError) {
        (self.agents, self.environment) = (agents, environment)
        let known = try environment.files.knownRecord()
        stored = environment.signatures.principal.isOperator ? known : nil
        newest = Mutex(known)
        if let record, record.uid != agents.uid {
            throw OperationError(.refused, text: "the state directory belongs to cluster \(record.uid), not to \(agents.uid)")
        }
        _ = followRecord()
    }

    /// The newest record that this machine has verified. It may be outdated.
    package var record: VerifiedRecord? { newest.withLock { $0 } }
    var verifier: RecordVerifier { RecordVerifier(uid: agents.uid, scheme: environment.signatures, known: record) }

    func remember(_ record: VerifiedRecord) {
        guard
            newest.withLock({ known in
                defer { known = record }
                return known != record
            })
        else { return }
        // After a rollback of all hosts, the stored record may be the only one that has some grants and revocations.
        if let stored, !UndoneAccessChanges(in: record.content, accordingTo: [stored.content]).isEmpty { return }
        do throws(OperationError) { try environment.files.remember(record) } catch {
            environment.console.log("! cannot save the cluster record on this machine: \(error)")
        }
    }

    /// Adds the record's hosts to the pool, and returns those to contact. An unreachable host is tried at each address that the record has
    /// for it, because a move may be half done. `tried` has the addresses that did not respond, by host.
    private func followRecord(skipping tried: [String: Set<String>] = [:]) -> [String] {
        agents.exclude(record?.evicted ?? [])
        guard let record else { return [] }
        let all = record.hosts + record.inventory.inventory.hosts + record.content.memberHosts
        return record.hosts.map(\.name).filter { name in
            guard agents.address(of: name).map({ tried[name]?.contains($0) == true }) ?? true,
                let next = all.first(where: { $0.name == name && tried[name]?.contains($0.address) != true })
            else { return false }
            agents.setAddress(next.address, of: name)
            return true
        }
    }

    /// The stored record may have led to hosts that a colleague has deleted since.
    private func forgetDepartedHosts(in view: inout ClusterView) {
        guard let stored, let record, record.origin == stored.origin else { return }
        let listed = (record.hosts + agents.inventoryHosts).map(\.name)
        for host in stored.hosts.map(\.name) where !listed.contains(host) {
            agents.forget(host)
            view.agents[host] = nil
            view.unreachable[host] = nil
            view.records[host] = nil
            view.invalidRecords[host] = nil
        }
    }

    /// `inventory` is the one to compare the hosts' files with. The hosts in `recent` may respond with what they have just observed.
    package func observe(
        _ detail: Detail = .health, against inventory: InventoryDocument? = nil, policy: CallPolicy = .patientProbe,
        recent: Set<String> = []
    ) async
        -> ClusterView
    {
        var view = ClusterView()
        view.instance = agents.instance
        var reports: [String: AgentPB.MemberReport] = [:]
        var (pending, tried) = (agents.hosts, [String: Set<String>]())
        let (agents, text) = (agents, inventory?.text ?? "")
        while !pending.isEmpty {
            let members = record?.membership.map { Set($0.members.map(\.name)) }
            let results = await pending.concurrentMap { host in
                let isProbed = detail != .hosts && members?.contains(host) != false
                let acceptsRecent = recent.contains(host)
                async let member = isProbed ? agents.probeMember(host, isDetailed: detail == .full, acceptsRecent: acceptsRecent) : nil
                let agent = await [host].concurrentResults {
                    try await agents.observe($0, against: text, policy: policy, acceptsRecent: acceptsRecent)
                }
                return (agent[0], await member)
            }
            for (host, (agent, member)) in zip(pending, results) {
                switch agent {
                case .success(let report): (view.agents[host], view.unreachable[host]) = (report, nil)
                case .failure(let error):
                    view.unreachable[host] = view.unreachable[host] ?? error.text.reported
                    tried[host, default: []].insert(agents.address(of: host) ?? "")
                }
                reports[host] = member
            }
            if let stored, record == stored, stored.isRefuted(by: view.agents) {
                environment.console.log("! the hosts have an earlier cluster record than this machine has seen, so theirs is used")
                newest.withLock { $0 = nil }
            }
            let earlier = record
            view.selectRecord(verifier, known: earlier)
            if let record = view.record { remember(record) }
            if earlier == stored { forgetDepartedHosts(in: &view) }
            pending = followRecord(skipping: tried)
        }
        view.record = view.record ?? record
        for host in agents.excluded {
            view.agents[host] = nil
            if record?.hosts.contains(where: { $0.name == host }) == true { view.unreachable[host] = "it was left out" }
        }
        // A host that returns with the stored record must not outrank what is decided now.
        if let stored, stored.origin == view.record?.origin { view.highestBallot = max(view.highestBallot, stored.ballot) }
        view.findUndoneAccessChanges(verifier, stored: stored)
        guard detail != .hosts else { return view }
        // A report is missing if the record has changed, or if the agent was busy and has responded only now.
        let names = view.ledger?.members.map(\.name) ?? reports.keys.sorted()
        let late = names.filter { view.agents[$0] != nil && (reports[$0]?.state ?? .unknown) == .unknown }
        for (host, report) in zip(late, await late.concurrentMap { await agents.probeMember($0, isDetailed: detail == .full) }) {
            reports[host] = report
        }
        for host in names {
            let report = view.agents[host] == nil ? nil : reports[host]
            #if PLANTED_DEFECTS
                if PlantedDefect.unreachableIsDown.isPlanted, report == nil {
                    view.add(AgentPB.MemberReport(state: .down), of: host)
                    continue
                }
            #endif
            view.add(report ?? AgentPB.MemberReport(state: .unknown, reason: view.unreachable[host] ?? "it was evicted"), of: host)
        }
        noteStoreSize(view)
        await recheckLag(&view)
        return view
    }

    /// Probes only the members of the known record, or those in `hosts`.
    package func probeMembers(_ hosts: [String]? = nil, isDetailed: Bool = false) async -> ClusterView {
        var view = ClusterView()
        view.instance = agents.instance
        view.record = record
        let (agents, names) = (agents, hosts ?? view.ledger?.members.map(\.name) ?? [])
        for (host, report) in zip(names, await names.concurrentMap { await agents.probeMember($0, isDetailed: isDetailed) }) {
            view.add(report, of: host)
        }
        noteStoreSize(view)
        await recheckLag(&view)
        return view
    }

    private func noteStoreSize(_ view: ClusterView) {
        if let bytes = view.storeBytes { largestStore.withLock { $0 = max($0 ?? 0, bytes) } }
    }

    /// The timeout for work on a whole store, given that for an empty one. A store of unknown size may be as large as the quota.
    package func storeTimeout(seconds base: Int) -> Int {
        StoreTimeout.seconds(base, storeBytes: largestStore.withLock { $0 } ?? record?.target.inventory.quotaBytes ?? 0)
    }

    /// Reports are not simultaneous, and a busy cluster is hundreds of entries further by the second one. A member is behind only if it
    /// still has not applied the longest log half a second later.
    private func recheckLag(_ view: inout ClusterView) async {
        let (runtime, longest) = (environment.runtime, view.members.longestLog)
        let end = runtime.deadline(.milliseconds(500))
        for host in view.members.keys.sorted() where view.members.lag(of: host) ?? 0 > MemberView.lagMax {
            repeat {
                await runtime.sleep(.milliseconds(50))
                let applied = await agents.probeMember(host, isDetailed: false).appliedIndex
                if applied > view.members[host]?.facts?.appliedIndex ?? .max { view.members[host]?.facts?.appliedIndex = applied }
            } while view.members[host]?.facts?.appliedIndex ?? .max < longest && runtime.monotonic < end
        }
    }

    /// For an operator who has lost the CAs and has enrolled the hosts again as their root: adopts the record that a majority of its own
    /// voters, and of the inventory's, report. Its signature can no longer be verified.
    package func trustMajority(of inventory: Inventory) async throws(OperationError) {
        let reports = await observe(.hosts).agents.compactMapValues(\.record)
        for (_, signed) in reports.sorted(by: { $0.key < $1.key }) {
            let isHeld = { (host: String) in reports[host]?.payload == signed.payload }
            // A record that cannot be decoded is not one that a majority has.
            guard inventory.voters.map(\.name).isMajority(isHeld), let record = try? VerifiedRecord(stored: signed),
                record.uid == agents.uid, record.acceptors.isMajority(isHeld)
            else { continue }
            return remember(record)
        }
        throw OperationError(.refused, text: "no cluster record is on a majority of the voters' hosts; enroll more of them with --reclaim")
    }
}
