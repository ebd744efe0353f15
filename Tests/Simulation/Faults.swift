// Injects faults, and simulates an operator who changes the membership at the same time.

import Primitives
import Protobuf
import Raft
import Replica
import StateMachine

extension SimulatedCluster {
    private func someHost() -> SimulatedHost { hosts[Int.random(in: 0..<hosts.count, using: &random)] }

    func injectFault() {
        if plan.stalls, random.chance(1, in: 6) { return stallLink() }
        if plan.bottlenecks, random.chance(1, in: 5) { return addBottleneck(someHost()) }
        if plan.triggers, random.chance(1, in: 3) { return armTrigger() }
        if plan.crashes, random.chance(1, in: 12) { return call(someHost().id) { $0.shutDown() } }
        switch Int.random(in: 0..<(plan.diskRollbacks ? 16 : 13), using: &random) {
        case 0..<4 where plan.crashes: crash(someHost())
        case 4 where plan.crashes:
            for host in hosts where random.chance(2, in: 3) { crash(host) }
        case 5..<7 where plan.partitions: partition()
        case 7: network.heal()
        case 8 where plan.pauses:
            // Pausing the leader is more interesting, because only then do the others have to react.
            let host = random.chance(1, in: 2) ? leader ?? someHost() : someHost()
            host.pause(until: now + draw(10_000...600_000))
            if random.chance(1, in: 2) { host.peerInputPausedUntil = host.pausedUntil + draw(0...5_000) }
        case 9:
            let host = someHost()
            host.isDiskSlow.toggle()
        case 10 where plan.transfers: transfer()
        case 11:
            let host = someHost()
            host.isOverQuota = true
            schedule(at: now + 30_000) { host.isOverQuota = false }
        case 12 where plan.refusals: reportExit(someHost())
        case 13:
            let host = someHost()
            if host.node != nil { host.copy = host.disk.copy() }
        case 14, 15: prepareRollback()
        default: break
        }
    }

    func crash(_ host: SimulatedHost, atLeast: Microseconds = 1_000, atMost: Microseconds = 800_000) {
        guard let end = host.process?.now else { return }
        host.crash()
        if plan.refusals { reportExit(host) }
        schedule(at: end + draw(atLeast...atMost), host.start)
    }

    // MARK: - Stalls and triggers

    /// Long enough for the other members to elect a leader and commit something.
    private func stallDuration() -> Microseconds { Int.random(in: 15 * plan.tick...40 * plan.tick, using: &random) }

    private func stallLink() {
        let (from, to, end) = (someHost().id, someHost().id, now + stallDuration())
        note("stall \(from) -> \(to) until \(end)")
        network.stall(from: from, to: to, until: end)
    }

    private func addBottleneck(_ host: SimulatedHost) {
        let end = now + stallDuration()
        switch draw(0...2) {
        case 0: host.walDisk.hungUntil = end
        case 1: host.storeDisk.hungUntil = end
        default: network.throttle(host.id, bytesPerSecond: draw(2_000...50_000))
        }
    }

    /// Faults at random times rarely hit the short window in which a protocol step is half done.
    private func armTrigger() {
        trigger = random.chance(1, in: 2) ? .readIndexResponse : Message.Kind.allCases.randomElement(using: &random)
    }

    /// Called for each message that is sent. If it is the awaited kind, all links of its sender stall, this message included.
    func fireTrigger(on message: Message) {
        guard isFaulty, trigger == message.kind else { return }
        trigger = nil
        let (sender, end) = (host(message.from), now + stallDuration())
        note("\(message.kind) triggers a stall of all links of \(sender.id) until \(end)")
        for other in hosts where other !== sender {
            network.stall(from: sender.id, to: other.id, until: end + Int.random(in: 0...10_000, using: &random))
            network.stall(from: other.id, to: sender.id, until: end + Int.random(in: 0...10_000, using: &random))
        }
        if random.chance(2, in: 3) { sender.pause(until: end) }
    }

    // MARK: - Disk rollback

    /// Sets up the situation that `AckWatermark` protects against, because it hardly ever arises by chance. One member's disk is copied, a
    /// minority is partitioned away, and the entries written next are on the disks of a bare majority only.
    private func prepareRollback() {
        guard let leader, leader.pausedUntil <= now, let voters = leader.node?.raft.confState.voters, voters.count > 2 else { return }
        let others = voters.filter { $0 != leader.id }.shuffled(using: &random)
        let behind = Array(others.suffix((voters.count - 1) / 2))
        if host(others[0]).node != nil { host(others[0]).copy = host(others[0]).disk.copy() }
        cut(behind, bothWays: true)
        schedule(at: now + draw(30_000...300_000)) { self.rollBack(others[0]) }
    }

    /// Rolls the member back to its old disk copy, crashes the leader, and heals the partition. With the rolled-back member's vote, a
    /// member that lacks committed entries could become the leader.
    func rollBack(_ id: MemberID) {
        guard isFaulty else { return }
        let leader = leader
        crash(host(id), atMost: 100_000)
        if let leader { crash(leader, atLeast: 300_000) }
        network.heal()
    }

    /// Only one member at a time may lose data, and only if the others can elect a leader without it. No protocol survives the
    /// rollback of a majority.
    func mayLoseData(_ host: SimulatedHost) -> Bool {
        let voters = leader?.node?.raft.confState.voters.filter { !self.host($0).mayBeRemoved } ?? []
        return isFaulty && voters.count > 2 && !hosts.contains { ($0.isRolledBack || $0.disk.damage != nil) && $0.id != host.id }
    }

    // MARK: - Other faults

    /// Reports to most other members, each at a different time, that this member's process has exited.
    private func reportExit(_ gone: SimulatedHost) {
        for host in hosts where host.id != gone.id && host.isUp && random.chance(3, in: 4) {
            schedule(at: now + draw(100...plan.tick)) { self.call(host.id) { $0.peer?.gone(gone.id) } }
        }
    }

    private func partition() {
        let aim = random.chance(1, in: 3) ? leader?.id : nil
        let side = hosts.map(\.id).filter { id in aim.map { $0 == id } ?? random.chance(1, in: 2) }
        cut(side, bothWays: random.chance(2, in: 3))
    }

    private func cut(_ side: [MemberID], bothWays: Bool) {
        let others = hosts.map(\.id).filter { !side.contains($0) }
        note("cut \(side) \(bothWays ? "<->" : "->") \(others)")
        network.split(side, from: others, bothWays: bothWays)
    }

    private func transfer() {
        guard let leader, leader.pausedUntil <= now else { return }
        let voters = leader.node!.raft.confState.voters
        let request = MoveLeaderRequest(targetID: voters.randomElement(using: &random)!.rawValue)
        call(leader.id) { $0.call(RPC.Maintenance.moveLeader, request) }
    }

    /// Adds, promotes and removes members. There are at most a handful, and always at least one voter.
    func operate() {
        retireRemoved()
        guard isFaulty, let leader, leader.pausedUntil <= now, !hosts.contains(where: \.isRolledBack) else { return }
        let conf = leader.node!.raft.confState
        if let learner = conf.learners.first, random.chance(2, in: 3) {
            return call(leader.id) { if $0.replica!.leadership.isInSync(learner) { $0.propose(.promote(learner)) } }
        }
        let members = conf.members
        if members.count < 6 && random.chance(1, in: 2) {
            guard hosts.count < 12 else { return }
            let newcomer = addHost()
            newcomer.create(founders: [])
            // Members are sometimes added directly as voters, which is allowed and harder.
            let record = MemberRecord(id: newcomer.id, peerURLs: newcomer.record.peerURLs, isLearner: random.chance(2, in: 3))
            return call(leader.id) { $0.propose(.add(record)) }
        }
        guard members.count > 1 else { return }
        let leaver = members[Int.random(in: 0..<members.count, using: &random)]
        // With two voters, the leader transfers leadership before it is removed. Otherwise the other voter might not learn that it is
        // alone, and would wait forever for the removed member's vote.
        guard conf.voters.count > 2 || leaver != leader.id else { return transfer() }
        // The operator's own check: the remaining members have a quorum without the removed one.
        let staying = conf.voters.filter { $0 != leaver }
        let ready = leader.node!.raft.peerStatus.filter { staying.contains($0.id) && $0.isRecentlyActive }
        guard !staying.isEmpty, ready.count > staying.count / 2 else { return }
        host(leaver).mayBeRemoved = true
        if random.chance(1, in: 3) {
            return call(leader.id) { $0.call(RPC.Cluster.memberRemove, MemberRemoveRequest(id: leaver.rawValue)) }
        }
        // An etcd member forwards the removal of its leader without a transfer.
        if leaver == leader.id, random.chance(1, in: 2) { return call(staying[0]) { $0.propose(.remove(leaver)) } }
        call(leader.id) { $0.propose(.remove(leaver)) }
        if random.chance(1, in: 2), let next = members.first(where: { $0 != leaver }) {
            host(next).mayBeRemoved = true
            call(leader.id) { $0.propose(.remove(next)) }  // Raft must reject this second, overlapping change.
        }
    }

    /// A leader applies a removal before the others know that it is committed. If it is partitioned at that moment together with the
    /// smallest majority of the new configuration, it may continue. The others, still on the old configuration, must not.
    func removalIsApplied(by leader: MemberID, _ conf: Raft.ConfState) {
        guard isFaulty, plan.partitions, conf.voters.contains(leader), random.chance(1, in: 2) else { return }
        let others = conf.voters.filter { $0 != leader }
        cut([leader] + others.prefix(conf.voters.count / 2), bothWays: true)
    }

    func expel(_ id: MemberID) {
        guard host(id).isUp else { return }
        log(id, "learns that it is removed, and stops")
        host(id).isRetired = true
        host(id).crash()
    }

    /// A removed member stops only when the remaining ones know about the removal. Before that, they may still need it.
    private func retireRemoved() {
        for host in hosts where !host.isRetired && host.isUp {
            guard let node = host.node, node.peers.isRemoved(host.id) else { continue }
            guard node.raft.confState.voters.allSatisfy({ self.host($0).node?.peers.isRemoved(host.id) == true }) else { continue }
            log(host.id, "is removed and stops")
            host.isRetired = true
            host.crash()
        }
    }
}

extension SimulatedProcess {
    /// Proposes a membership change without the Cluster service's checks, as any other member could.
    fileprivate func propose(_ change: Membership.Change) {
        let membership = replica!.state.membership
        let (kind, context) = change.entry(isLearner: membership[change.id]?.isLearner ?? false, learnersMax: membership.learnersMax)
        world.log(host.id, "proposes: \(change)")
        replica!.proposals.add(.confChange, .discard) {
            RaftPB.ConfChange(id: $0, type: .init(rawValue: kind), nodeId: change.id.rawValue, context: context).encoded()
        }
    }
}
