// A light model of the members: one timeline with its member list, a leader while a majority is connected, and a count of writes.

import AgentProtocol

/// A member's data directory.
final class MemberDisk {
    let cluster: RaftModel
    let member: UInt64
    var revision: Int64
    /// The member list as of that revision.
    var members: [AgentPB.ListedMember] = []
    /// What a defragmentation would return.
    var freeBytes: Int64 = 0
    /// A running server does not notice that.
    var hasDamagedLog = false
    /// A restore has built it, and it has not been moved into place.
    var isOnlyStaged = false

    init(cluster: RaftModel, member: UInt64, revision: Int64) { (self.cluster, self.member, self.revision) = (cluster, member, revision) }
}

final class RaftModel {
    let id: UInt64
    /// An adopted cluster gets its token from Covey.
    var token: String
    /// The timeline whose data this one started from.
    let origin: RaftModel?
    var members: [AgentPB.ListedMember]
    /// The members that have been promoted, or were there from the start.
    var formerVoters: Set<UInt64>
    var leader: UInt64 = 0
    var term: UInt64 = 1
    var revision: Int64
    /// The number of writes that clients have had acknowledged in this timeline.
    var clientWrites = 0
    var isAuthenticationEnabled = false
    /// What a compaction would free.
    var historyBytes: Int64 = 0
    var hasNoSpaceAlarm = false

    init(id: UInt64, token: String, members: [AgentPB.ListedMember], origin: RaftModel? = nil, revision: Int64 = 1) {
        (self.id, self.token, self.members, self.origin, self.revision) = (id, token, members, origin, revision)
        formerVoters = Set(members.map(\.id))
        isAuthenticationEnabled = origin?.isAuthenticationEnabled ?? false
    }

    var voters: [UInt64] { members.filter { !$0.isLearner }.map(\.id) }

    /// The hosts whose servers run a member of this timeline.
    func running(_ hosts: [SimulatedHost]) -> [SimulatedHost] {
        hosts.filter { host in host.isServerReady && host.disk?.cluster === self && members.contains { $0.id == host.disk?.member } }
    }

    /// The running members that reach each other and accept each other's certificates. A sole voter needs no network.
    func connected(_ hosts: [SimulatedHost]) -> [SimulatedHost] {
        let (running, voters) = (running(hosts), voters)
        if let sole = running.first(where: { voters == [$0.disk?.member] }), sole.isPartitioned { return [sole] }
        let reachable = running.filter { !$0.isPartitioned }
        func accepted(by host: SimulatedHost) -> [SimulatedHost] {
            reachable.filter { $0 === host || host.server!.accepts(peer: $0.server!) }
        }
        // Each member is checked against one other, which is enough to find one that the rest reject.
        var largest: [SimulatedHost] = []
        for host in reachable where largest.count < reachable.count {
            let group = accepted(by: host)
            if group.count > largest.count { largest = group }
        }
        return largest
    }

    /// How many more failures the timeline tolerates; negative without a quorum.
    func tolerance(_ hosts: [SimulatedHost]) -> Int {
        let voters = voters
        return connected(hosts).count { voters.contains($0.disk?.member ?? 0) } - (voters.count / 2 + 1)
    }

    /// Elects a leader and replicates, as far as the network allows. Returns the members that have the leader's log.
    @discardableResult
    func settle(_ hosts: [SimulatedHost]) -> [SimulatedHost] {
        guard tolerance(hosts) >= 0 else {
            leader = 0
            return []
        }
        let group = connected(hosts)
        if !voters.contains(leader) || !group.contains(where: { $0.disk?.member == leader }) {
            leader = group.compactMap(\.disk?.member).first(where: voters.contains) ?? 0
            term += 1
        }
        for host in group {
            host.disk?.revision = revision
            host.disk?.members = members
            if let index = members.firstIndex(where: { $0.id == host.disk?.member }) { members[index].name = host.name }
        }
        return group
    }

    func report(of host: SimulatedHost, _ hosts: [SimulatedHost], isDetailed: Bool) -> AgentPB.MemberReport {
        let serves = settle(hosts).contains { $0 === host }
        let (id, index) = (host.disk?.member ?? 0, UInt64(host.disk?.revision ?? 0))
        var report = AgentPB.MemberReport(
            state: serves ? .healthy : .unhealthy, reason: serves ? "" : "no leader", memberId: id, clusterId: self.id,
            leaderId: serves ? leader : 0,
            term: term, raftIndex: index % 1_000_000, appliedIndex: index % 1_000_000, revision: Int64(index), version: "3.5.30",
            isLearner: !voters.contains(id))
        (report.storeBytesInUse, report.storeBytes) = (historyBytes, historyBytes + (host.disk?.freeBytes ?? 0))
        report.readTime = 1_000_000
        if hasNoSpaceAlarm { report.errors = ["alarm:NOSPACE"] }
        guard isDetailed else { return report }
        let group = connected(hosts)
        report.knowsPeers = true
        if group.contains(where: { $0 === host }) { report.peers = group.compactMap(\.disk?.member).filter { $0 != id } }
        if serves { (report.members, report.knowsAlarms, report.isAuthenticationEnabled) = (members, true, isAuthenticationEnabled) }
        return report
    }
}
