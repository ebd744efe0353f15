// The state of one simulation, and the invariants that are checked whenever a host acts.

import AgentCore
import AgentProtocol
import Inventory
import Planner

final class World: @unchecked Sendable {
    static let name = "main"
    static let uid = "0123456789abcdef0123456789abcdef"
    /// The wall clock at the start, in seconds since 1970.
    static let epoch: Int64 = 1_800_000_000

    let scheduler = Scheduler()
    let defect: PlantedDefect?
    private let isTracing: Bool
    var dice: Dice
    var hosts: [SimulatedHost] = []
    /// The hosts of a second cluster with the same name.
    var foreignHosts: [SimulatedHost] = []
    var timelines: [RaftModel] = []
    var backup: MemberDisk?

    /// Days that have passed without the scheduler.
    var skippedDays: Int64 = 0

    var injectsFaults = false
    var runsSelfHealing = false
    /// The members that have been away for the grace period.
    var replaceable: Set<UInt64> = []
    /// One in this many messages is lost; 0 for none.
    var messageLossRate = 0
    /// Counts the faults that affect members, so that an operation is not blamed for one that it could not have seen.
    var faultCount = 0
    /// Changes with every change of the members, so that a report is not judged against a later state.
    var version = 0
    private(set) var failure: String?

    /// By operation: what its operators have confirmed.
    private var confirmed: [String: Set<String>] = [:]
    private var coordinators: [UInt64: SimulatedProcess] = [:]
    /// The opening record of the latest coordinator that has obtained the lock.
    private var lock: VerifiedRecord?
    /// An honest host was left out while a liar or a recovery took its place in the majority, which ADR 30 lists as the protocol's limit.
    private(set) var mayHaveForked = false

    init(seed: UInt64, defect: PlantedDefect?, isTracing: Bool) {
        (dice, self.defect, self.isTracing) = (Dice(state: seed), defect, isTracing)
    }

    var wall: Int64 { (Self.epoch + skippedDays * 86_400) * 1_000_000_000 + Int64(scheduler.now) }
    var honestHosts: [SimulatedHost] { hosts.filter { $0.liar == nil } }
    func host(_ name: String) -> SimulatedHost { hosts.first { $0.name == name }! }

    func trace(_ text: @autoclosure () -> String) { if isTracing { print("\(scheduler.now / 1_000_000) \(text())") } }

    func violation(_ text: String) {
        trace("VIOLATION: \(text)")
        failure = failure ?? text
    }

    /// Breaks the reference cycles.
    func end() {
        for host in hosts { host.end() }
        (coordinators, hosts, foreignHosts) = ([:], [], [])
    }

    func losesMessage() -> Bool { injectsFaults && messageLossRate > 0 && dice.oneIn(messageLossRate) }

    func pauseAgent(_ host: SimulatedHost) async {
        trace("the agent on \(host.name) pauses in a membership call")
        await scheduler.sleep(.seconds(1 + dice.below(90)))
    }

    /// The data with which a server starts on an empty directory; nil if it cannot join.
    func createData(for host: SimulatedHost, _ membership: Ledger) -> MemberDisk? {
        if membership.state == .pending, !timelines.contains(where: { $0.token == membership.token }) {
            let members = membership.members.map { AgentPB.ListedMember(id: dice.next() | 1 << 60, peerUrl: $0.peerURL) }
            timelines.append(RaftModel(id: dice.next() | 1 << 60, token: membership.token, members: members))
        }
        guard let cluster = timelines.first(where: { $0.token == membership.token }),
            let member = cluster.members.first(where: { $0.peerUrl == membership.member(named: host.name)?.peerURL }),
            member.name.isEmpty || membership.state == .pending
        else { return nil }
        return MemberDisk(cluster: cluster, member: member.id, revision: 1)
    }

    // MARK: Invariants

    /// Connects a ballot and an operation with what the process's operator has confirmed.
    func attribute(_ signed: AgentPB.SignedRecord, to process: SimulatedProcess) {
        guard process.isOpening, let record = try? ClusterRecord(payload: signed.payload), let operation = record.operation else { return }
        coordinators[record.ballot.nonce] = process
        confirmed[operation.id, default: []].formUnion(process.impact.losses.map(\.key))
    }

    func lockWasTaken(_ record: VerifiedRecord, by process: SimulatedProcess) {
        if record.ballot.epoch > 1 << 32 { violation("a host has used up the epochs") }
        let missed = honestHosts.filter { host in
            (record.membership?.voters.map(\.name) ?? record.acceptors).contains(host.name)
                && (try? host.acceptor().record())?.ballot != record.ballot
        }
        let hasAmnesia = hosts.contains { $0.liar != nil } || record.operation?.acceptors.isEmpty == false
        if !missed.isEmpty, hasAmnesia { mayHaveForked = true }
        if lock.map({ record.ballot > $0.ballot }) ?? true { lock = record }
    }

    func isConfirmed(_ loss: Loss) -> Bool { confirmed.values.contains { $0.contains(loss.key) } }

    func requireConfirmation(of loss: Loss, _ step: AuthorizedStep?) {
        guard confirmed[step?.operation.id ?? ""]?.contains(loss.key) != true else { return }
        violation("without a confirmed plan, \(step?.operation.id ?? "a host") \(loss.text)")
    }

    func checkRemoval(of id: UInt64, _ step: AuthorizedStep) {
        // A learner may be promoted by a late call just before its removal.
        let member = step.record.membership?.members.first { $0.memberID == id }
        if step.operation.maintenance != nil {
            if !replaceable.contains(id) { violation("agents removed \(member?.name ?? "a voter"), which was never away for long") }
        } else if member?.wasStarted != false {
            requireConfirmation(of: .removeMember(name: member?.name ?? "", id: id), step)
        }
        guard let lock, lock.ballot > step.record.ballot, !mayHaveForked else { return }
        if lock.membership?.members.contains(where: { $0.memberID == id && !$0.isLeaving }) == true {
            violation("a coordinator that had lost the lock removed a member")
        }
    }

    /// Makes a change, which must not lower the fault tolerance below what the operation's plan said. Without a step, the agent acts on its
    /// own, which it may do only in a timeline whose end was confirmed.
    func checkingTolerance(of cluster: RaftModel?, _ step: AuthorizedStep?, _ what: String, _ change: () -> Void) {
        let before = cluster?.tolerance(hosts) ?? 0
        change()
        guard let cluster, case let after = cluster.tolerance(hosts), after < before, before >= 0 else { return }
        if isConfirmed(.endTimeline(token: cluster.token)) { return }
        guard let step, let process = coordinators[step.record.ballot.nonce] else { return violation("a host \(what) on its own") }
        guard faultCount == process.faultsAtObservation.previous, !mayHaveForked,
            confirmed[step.operation.id]?.contains(Loss.outage.key) != true
        else { return }
        let planned = process.impact.tolerance ?? Int(step.operation.tolerance)
        if after < planned { violation("\(step.operation.id) \(what), which left a tolerance of \(after) instead of \(planned)") }
    }

    /// HEALTHY and NO-QUORUM must be true of the honest hosts.
    func check(_ report: ClusterReport, _ view: ClusterView) {
        guard let record = view.record, let cluster = timelines.first(where: { $0.token == record.membership?.token }) else {
            if report.level == .healthy { violation("HEALTHY without a cluster") }
            return
        }
        if report.level == .noQuorum, cluster.tolerance(honestHosts) >= 0,
            Set(cluster.voters) == Set(record.membership?.voters.map(\.memberID) ?? [])
        {
            violation("NO-QUORUM, but the honest members have a quorum")
        }
        guard report.level == .healthy, hosts.contains(where: { $0.liar == nil && $0.disk?.cluster === cluster }) else { return }
        let working = cluster.connected(hosts).compactMap(\.disk?.member)
        if cluster.members.contains(where: { $0.isLearner || !working.contains($0.id) }) {
            violation("HEALTHY, but a member is not working")
        }
        if cluster.members.map(\.peerUrl).sorted() != record.membership?.members.map(\.peerURL).sorted() {
            violation("HEALTHY with a wrong peer URL")
        }
        if cluster.voters.count < record.inventory.inventory.voters.count { violation("HEALTHY with fewer voters than the inventory has") }
        if record.openOperation != nil { violation("HEALTHY beside an open operation") }
        for host in honestHosts where view.agents[host.name] != nil && host.isServerReady && host.disk?.cluster === cluster {
            if !cluster.voters.contains(host.disk?.member ?? 0) { violation("HEALTHY, but a removed member still runs on \(host.name)") }
        }
    }
}
