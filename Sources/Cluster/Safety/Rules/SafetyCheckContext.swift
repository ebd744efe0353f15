// Evaluates each safety check from the collected facts and the planned change.

import Advice
import AgentProtocol
import CLI
import Inventory
import Protobuf

/// What the operation is about to do.
package struct SafetyCheckContext: Sendable, Equatable {
    package var inventory: Inventory
    package var ledger: Ledger
    /// The hosts that are to become members.
    package var joining: [String] = []
    /// The members that are to leave, dead or alive.
    package var leaving: [String] = []
    /// The member that is about to be restarted, if any. It is allowed to lag, because the restart may be meant to fix that.
    package var restarting: String?
    /// The operation was begun before, so part of it may already be done.
    package var isResuming = false
    package var checks: [SafetyCheck] = SafetyCheck.change
    /// A NOSPACE alarm does not block the change, which may be the larger quota that ends it.
    package var ignoresFullStore = false
    /// The running servers may have different versions, because an upgrade or a migration is unfinished.
    package var allowsMixedServers = false
    /// The record names the release, so a member does not get that of its agent.
    package var allowsMixedAgents = false
    /// The Raft term at an earlier observation. A higher term means that there was an election after the plan was made.
    package var termBefore: UInt64?

    package init(
        inventory: Inventory, ledger: Ledger, joining: [String] = [], leaving: [String] = [], restarting: String? = nil,
        isResuming: Bool = false, checks: [SafetyCheck] = SafetyCheck.change, termBefore: UInt64? = nil
    ) {
        self.inventory = inventory
        self.ledger = ledger
        self.joining = joining
        self.leaving = leaving
        self.restarting = restarting
        self.isResuming = isResuming
        self.checks = checks
        self.termBefore = termBefore
    }

    package func verdicts(_ facts: SafetyFacts) -> [SafetyCheckResult] {
        checks.map { check in
            switch check {
            case .quorum: quorum(facts)
            case .members: members(facts)
            case .hash: hash(facts)
            case .caughtUp: caughtUp(facts)
            case .alarm: alarm(facts)
            case .disk: disk(facts)
            case .certificates: certificates(facts)
            case .clock: clock(facts)
            case .version: version(facts)
            case .margin: SafetyCheckResult(check: .margin, passes: true, evidence: "see the plan")
            case .backup: backup(facts)
            }
        }
    }

    private func backup(_ facts: SafetyFacts) -> SafetyCheckResult {
        guard inventory.backup != nil else {
            return SafetyCheckResult(
                check: .backup, passes: true,
                evidence: "the inventory configures no backups (spec.backup); take one manually before an irreversible step",
                isInformational: true)
        }
        guard let backups = facts.backups else {
            return SafetyCheckResult(check: .backup, passes: true, evidence: "no host has started taking backups", isInformational: true)
        }
        return verdict(
            .backup, backups.level == .missedTwo ? [backups.evidence] : [], good: backups.evidence,
            "Find out why backups fail: \(Remedy.backUpNow)")
    }

    private func verdict(_ check: SafetyCheck, _ complaints: [String], good: String, _ next: String) -> SafetyCheckResult {
        complaints.isEmpty
            ? SafetyCheckResult(check: check, passes: true, evidence: good)
            : SafetyCheckResult(check: check, passes: false, evidence: complaints.joined(separator: "; "), next: next)
    }

    private func sorted(_ facts: SafetyFacts) -> [(name: String, seen: SafetyFacts.Voter)] {
        facts.voters.sorted { $0.key < $1.key }.map { ($0.key, $0.value) }
    }

    // MARK: The cluster

    /// Seconds left in the quiet period after the last election; nil if it is over. A resumed operation does not wait, because a
    /// half-finished change is riskier than an election.
    package func secondsUntilQuiet(_ facts: SafetyFacts) -> Int64? {
        guard checks.contains(.quorum), !isResuming, let age = facts.sinceElection else { return nil }
        let wanted = inventory.quietTime / GoDuration.second
        return age < wanted ? wanted - age : nil
    }

    /// The voter that lagged most recently, and the seconds until its lag counts as settled. Members that are being removed or restarted do
    /// not count.
    private func secondsUntilLagSettles(_ facts: SafetyFacts) -> (laggingVoter: AgentPB.LaggingVoter, seconds: Int64)? {
        guard checks.contains(.caughtUp), !isResuming, let last = facts.laggingVoters.first(where: { !mayLag($0.name) }),
            last.seconds < LagMonitor.settleSeconds
        else { return nil }
        return (last, LagMonitor.settleSeconds - last.seconds)
    }

    private func mayLag(_ name: String) -> Bool { leaving.contains(name) || restarting == name }

    /// A condition that will be met after some time without any action.
    package struct Wait: Sendable, Equatable {
        package var check: SafetyCheck
        package var seconds: Int64
        package var text: String
    }

    package func waits(_ facts: SafetyFacts) -> [Wait] {
        var waits: [Wait] = []
        if let seconds = secondsUntilQuiet(facts) {
            waits.append(
                Wait(
                    check: .quorum, seconds: seconds,
                    text:
                        "unplanned leader election \(facts.sinceElection ?? 0) s ago; waiting \(seconds) s for the cluster to "
                        + "stabilize (policy.quietTime)"
                ))
        }
        let behind = behind(facts)
        if checks.contains(.caughtUp), !behind.isEmpty {
            waits.append(
                Wait(
                    check: .caughtUp, seconds: LagMonitor.settleSeconds,
                    text: "\(behind.joined(separator: "; ")); waiting \(LagMonitor.settleSeconds) s for it to catch up"))
        } else if let (last, seconds) = secondsUntilLagSettles(facts) {
            waits.append(
                Wait(
                    check: .caughtUp, seconds: seconds,
                    text:
                        "\(last.name) was \(last.lag) entries behind \(last.seconds) s ago; waiting \(seconds) s for replication lag "
                        + "to settle"
                ))
        }
        return waits
    }

    private func quorum(_ facts: SafetyFacts) -> SafetyCheckResult {
        let healthy = sorted(facts).filter(\.seen.isHealthy)
        // An interrupted removal may have reached Raft, but not the record.
        let voters = ledger.voters.count { voter in
            !voter.isLeaving || healthy.contains { $0.seen.members?.contains { $0.id == voter.memberID } ?? true }
        }
        let needed = voters / 2 + 1
        var complaints: [String] = []
        if healthy.count < needed {
            complaints.append("\(healthy.count) of \(voters) voters are healthy, \(needed) are needed")
        }
        let cutOff = facts.cutOff.filter { !leaving.contains($0) }
        if !cutOff.isEmpty {
            complaints.append("\(cutOff.joined(separator: ", ")) and the other voters cannot reach each other: check their peer ports")
        }
        let leaders = Set(healthy.map(\.seen.leaderID))
        if leaders.count > 1 || leaders == [0] { complaints.append("the members do not agree on a leader") }
        let term = facts.term
        if let termBefore, term > termBefore {
            complaints.append("a leader election just occurred (term \(termBefore), now \(term))")
        } else if let wait = secondsUntilQuiet(facts) {
            complaints.append(
                "unplanned leader election \(facts.sinceElection ?? 0) s ago; the cluster must be stable for another \(wait) s "
                    + "(policy.quietTime)"
            )
        }
        return verdict(
            .quorum, complaints, good: "\(healthy.count) of \(ledger.members.count) healthy, one leader, term \(term)",
            "Wait for an election to end, or bring members back: \(Remedy.show(.status))")
    }

    private func members(_ facts: SafetyFacts) -> SafetyCheckResult {
        let expected = ledger.members.map(\.memberID).sorted()
        let complaints = sorted(facts).filter(\.seen.isHealthy).compactMap { name, seen -> String? in
            guard let list = seen.members else { return "\(name) does not report its members" }
            if let extra = list.first(where: { !expected.contains($0.id) }) {
                return "member \(String(extra.id, radix: 16)) is not in the cluster record: it was added outside Covey"
            }
            if let gone = ledger.members.first(where: { member in !list.contains { $0.id == member.memberID } }) {
                return "\(gone.name) is in the cluster record but not a member: it was removed outside Covey"
            }
            if let leaving = ledger.members.first(where: \.isLeaving) { return "the removal of \(leaving.name) is not complete" }
            return list.first(where: \.isLearner).map { "member \(String($0.id, radix: 16)) is a learner" }
        }
        return verdict(
            .members, Array(complaints.prefix(1)), good: "\(expected.count) members; all member lists match the cluster record",
            "Make the membership match the inventory: \(Remedy.apply)")
    }

    /// The members whose data may differ without failing the check. These are the leaving members, provided that a healthy majority stays
    /// and includes the leader, from which new members get their data.
    private func mayDiffer(_ facts: SafetyFacts) -> [String] {
        let staying = sorted(facts).filter { $0.seen.isHealthy && !leaving.contains($0.name) }
        let ids = ledger.members.filter { leaving.contains($0.name) }.map(\.memberID)
        let leaderLeaves = staying.contains { _, seen in
            seen.leaderID == 0 || ids.contains(seen.leaderID)
        }
        return staying.count > ledger.voters.count / 2 && !leaderLeaves ? leaving : []
    }

    private func hash(_ facts: SafetyFacts) -> SafetyCheckResult {
        let mayDiffer = mayDiffer(facts)
        let healthy = sorted(facts).filter { $0.seen.isHealthy && !mayDiffer.contains($0.name) }
        var complaints: [String] = []
        var first: (name: String, hash: SafetyFacts.Hash)?
        for (name, seen) in healthy where healthy.count > 1 {
            guard let hash = seen.hash else {
                complaints.append("\(name) does not report its hash")
                continue
            }
            if let first, first.hash.compacted != hash.compacted {
                complaints.append("\(first.name) and \(name) have compacted to different revisions, and cannot be compared yet")
            } else if let first, first.hash != hash {
                complaints.append(
                    "the data of \(first.name) and \(name) differs at revision \(facts.hashRevision) "
                        + "(\(first.hash.value), \(hash.value))")
            }
            first = first ?? (name, hash)
        }
        return verdict(
            .hash, complaints, good: "equal at revision \(facts.hashRevision)",
            "Find the member whose hash differs from the majority (etcdctl endpoint hashkv --cluster), and replace it: "
                + "\(Remedy.replace(host: "OLD", with: "NEW")). If it is the leader, first run: \(Remedy.moveLeader)"
        )
    }

    private func behind(_ facts: SafetyFacts) -> [String] {
        sorted(facts).filter { $0.seen.isHealthy && $0.seen.lag > MemberView.lagMax && !mayLag($0.name) }
            .map { "\($0.name) is \($0.seen.lag) entries behind" }
    }

    private func caughtUp(_ facts: SafetyFacts) -> SafetyCheckResult {
        var complaints = behind(facts)
        if complaints.isEmpty, let (last, _) = secondsUntilLagSettles(facts) {
            complaints.append("\(last.name) was \(last.lag) entries behind \(last.seconds) s ago")
        }
        return verdict(
            .caughtUp, complaints, good: "no voter was more than \(MemberView.lagMax) entries behind for \(LagMonitor.settleSeconds) s",
            "Wait until all voters have been caught up for \(LagMonitor.settleSeconds) s.")
    }

    private func alarm(_ facts: SafetyFacts) -> SafetyCheckResult {
        var complaints: [String] = []
        for (name, seen) in sorted(facts) where seen.isHealthy {
            guard let alarms = seen.alarms else {
                complaints.append("\(name) does not report its alarms")
                continue
            }
            complaints += alarms
        }
        var once: Set<String> = []
        return verdict(
            .alarm, complaints.filter { once.insert($0).inserted }, good: "none",
            "NOSPACE: compact, defragment, then etcdctl alarm disarm. CORRUPT: find the corrupt member first.")
    }

    // MARK: The hosts

    private func disk(_ facts: SafetyFacts) -> SafetyCheckResult {
        var complaints: [String] = []
        let store = facts.voters.values.map(\.storeBytes).max() ?? 0
        let slowest = inventory.syncTimeRefused
        // A slow disk refuses only a new member that would make a complete cluster slower.
        let healthy = ledger.voters.count { facts.voters[$0.name]?.isHealthy == true }
        let isRepair = healthy < max(ledger.voters.count, 3) || healthy % 2 == 0 || joining.contains(where: leaving.contains)
        let slowestVoter = facts.hosts.filter { !joining.contains($0.key) }.compactMap(\.value.syncTime).max() ?? 0
        var worst: UInt64 = 0
        for (name, host) in facts.hosts.sorted(by: { $0.key < $1.key }) {
            // Require a fifth of the disk to be free, but cap that at twice the quota, which is enough on a large disk.
            let share = min(host.diskBytes / 5, UInt64(clamping: inventory.quotaBytes) * 2)
            let needed = max(UInt64(clamping: store) * 2, share)
            // A disk without a size has not been measured.
            if host.freeBytes < needed, host.diskBytes > 0 || host.diskError == nil {
                complaints.append("\(name) has \(size(host.freeBytes)) free, \(size(needed)) are needed")
            }
            if let error = host.diskError { complaints.append("\(name) cannot write to its disk: \(error)") }
            guard let time = host.syncTime else { continue }
            worst = max(worst, time)
            if time > slowest, joining.contains(name), !isRepair, time > 2 * slowestVoter {
                complaints.append(
                    "fdatasync on \(name) takes \(time / 1_000_000) ms, at most \(slowest / 1_000_000) ms are allowed")
            }
        }
        let advice =
            facts.hosts.values.contains { $0.diskError != nil } ? "For advice, run" : "Free some space, or find what keeps the disk busy"
        return verdict(
            .disk, complaints, good: "enough space on all hosts, fdatasync at most \(worst / 1_000_000) ms",
            "\(advice): \(Remedy.show(.preflight))")
    }

    private func size(_ bytes: UInt64) -> String { SizeLiteral.format(Int64(clamping: bytes / (1 << 20) * (1 << 20))) }

    private func certificates(_ facts: SafetyFacts) -> SafetyCheckResult {
        let least = min(ClusterReport.certificateWarning, inventory.leafLifetime / 1_000_000_000 / 4)
        var complaints: [String] = []
        var unreached = facts.connectivity.messages
        var shortest: Int64?
        for (name, seen) in sorted(facts) {
            for (kind, left) in (seen.certificates ?? [:]).sorted(by: { $0.key < $1.key }) {
                shortest = min(shortest ?? left, left)
                if left <= 0 { complaints.append("the \(kind) certificate of \(name) has expired") }
                if left > 0 && left < least {
                    complaints.append("the \(kind) certificate of \(name) expires in \(ClusterReport.age(left))")
                }
            }
            if !seen.handshakeFailure.isEmpty {
                unreached.append("\(name) cannot connect to its own member: \(seen.handshakeFailure)")
            } else if seen.isHealthy && !seen.servesCertificateOnDisk {
                complaints.append("\(name) serves a certificate that differs from the one on disk")
            }
        }
        let isClosed = complaints.isEmpty && !unreached.isEmpty
        let none = CARole.inUse(inventory).isEmpty ? "none, without TLS" : "not known"
        let good = shortest.map { "valid for \(ClusterReport.age($0)) or more" } ?? none
        return verdict(
            .certificates, complaints + unreached,
            good: facts.connectivity.tried > 0 ? "\(good), \(facts.connectivity.tried) connections between hosts verified" : good,
            isClosed ? "\(SafetyFacts.Connectivity.remedy) \(Remedy.show(.preflight))" : Remedy.renewCertificates(host: nil).description)
    }

    private func clock(_ facts: SafetyFacts) -> SafetyCheckResult {
        let offsets = facts.hosts.values.map(\.clock.offset).sorted()
        let median = offsets[safe: offsets.count / 2] ?? 0
        let all = facts.hosts.mapValues { $0.clock.difference(from: median) }
        let wrong = all.sorted { $0.key < $1.key }.filter { abs($0.value) > HostClockReading.differenceMax }
        let most = all.values.map { abs($0) }.max() ?? 0
        // Only informational: hypervisors adjust clocks without the kernel's knowledge, and the measured offset is what matters.
        let loose = facts.hosts.filter { !$0.value.isClockSynchronized }.keys.sorted()
        let syncNote = loose.isEmpty ? "" : "; clock is not NTP-synchronized on \(loose.joined(separator: ", "))"
        return verdict(
            .clock, wrong.map { "the clock of \($0.key) differs by \($0.value / 1_000_000) ms" },
            good: "within \(most / 1_000_000) ms\(syncNote)", "Enable time synchronization on those hosts (systemd-timesyncd, chrony).")
    }

    private func version(_ facts: SafetyFacts) -> SafetyCheckResult {
        func differs(_ versions: [String: String], _ what: String) -> [String] {
            let all = versions.filter { !$0.value.isEmpty }
            guard Set(all.values).count > 1 else { return [] }
            let list = all.sorted { $0.key < $1.key }.map { "\($0.key) \($0.value)" }.joined(separator: ", ")
            return ["\(what) have different versions: \(list)"]
        }
        let servers = facts.voters.filter(\.value.isHealthy).mapValues(\.version)
        let agents = allowsMixedAgents ? [] : differs(facts.hosts.mapValues(\.agentVersion), "agents")
        // An installed etcd is no release of Covey's, so only a restart changes it.
        let remedy: Remedy = agents.isEmpty && inventory.installedBinary != nil ? .restart(host: nil) : .upgrade
        let complaints =
            agents + (allowsMixedServers ? [] : differs(servers, "servers"))
            + differs(facts.hosts.mapValues(\.engineVersion), "etcd binaries")
        return verdict(
            .version, complaints, good: servers.values.first { !$0.isEmpty } ?? "not known",
            "Install the same version on all hosts, then run \(remedy).")
    }
}

extension Array {
    fileprivate subscript(safe index: Int) -> Element? { indices.contains(index) ? self[index] : nil }
}
