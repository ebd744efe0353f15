// The invariants that are checked whenever a host acts, and whenever a report is printed.

import Advice
import AgentProtocol
import Rules

extension World {
    /// Connects a ballot and an operation with what the process's operator has confirmed.
    func attribute(_ signed: AgentPB.SignedRecord, to process: SimulatedProcess) {
        guard process.isOpening, let record = try? ClusterRecord(payload: signed.payload), let operation = record.operation else { return }
        coordinators[record.ballot.nonce] = process
        confirmed[operation.id, default: []].formUnion(process.impact.losses.map(\.key))
    }

    func lockWasTaken(_ record: VerifiedRecord) {
        if record.ballot.epoch > 1 << 32 { violation("a host has used up the epochs") }
        let missed = honestHosts.filter { host in
            (record.membership?.voters.map(\.name) ?? record.acceptors).contains(host.name)
                && host.record?.ballot != record.ballot
        }
        let hasAmnesia = hosts.contains { $0.liar != nil } || record.operation?.acceptors.isEmpty == false
        if !missed.isEmpty, hasAmnesia { mayHaveForked = true }
        if lock.map({ record.ballot > $0.ballot }) ?? true { lock = record }
    }

    func hasConfirmedEnd(of cluster: RaftModel) -> Bool {
        confirmed.values.contains { $0.contains(Loss.endTimeline(token: cluster.token).key) }
    }

    private func requireConfirmation(of loss: Loss, _ record: ClusterRecord?) {
        guard confirmed[record?.operation?.id ?? ""]?.contains(loss.key) != true else { return }
        violation("without a confirmed plan, \(record?.operation?.id ?? "a host") \(loss.text)")
    }

    func checkRemoval(of id: UInt64, _ record: ClusterRecord) {
        // A learner may be promoted by a late call just before its removal.
        let member = record.membership?.members.first { $0.memberID == id }
        if record.operation?.maintenance != nil {
            if !replaceable.contains(id) { violation("agents removed \(member?.name ?? "a voter"), which was never away for long") }
        } else if member?.wasStarted != false {
            requireConfirmation(of: .removeMember(name: member?.name ?? "", id: id), record)
        }
        guard let lock, lock.ballot > record.ballot, !mayHaveForked else { return }
        if lock.membership?.members.contains(where: { $0.memberID == id && !$0.isLeaving }) == true {
            violation("a coordinator that had lost the lock removed a member")
        }
    }

    /// Makes a change, which must not lower the fault tolerance below what the operation's plan said. Without the record of a step, the
    /// agent acts on its own, which it may do only in a timeline whose end was confirmed.
    func checkingTolerance(of cluster: RaftModel?, _ record: ClusterRecord?, _ what: String, _ change: () -> Void) {
        let before = cluster?.tolerance(hosts) ?? 0
        change()
        guard let cluster, case let after = cluster.tolerance(hosts), after < before, before >= 0 else { return }
        if hasConfirmedEnd(of: cluster) { return }
        guard let record, let operation = record.operation, let process = coordinators[record.ballot.nonce] else {
            return violation("a host \(what) on its own")
        }
        guard faultCount == process.faultsAtObservation.previous, !mayHaveForked,
            confirmed[operation.id]?.contains(Loss.outage.key) != true
        else { return }
        let planned = process.impact.tolerance ?? Int(operation.tolerance)
        if after < planned { violation("\(operation.id) \(what), which left a tolerance of \(after) instead of \(planned)") }
    }

    /// An agent deletes only staged data that has never been in use, and sets a voter's aside only as the operator has confirmed.
    func checkMove(of data: MemberDisk, on host: SimulatedHost, from: String, to: String?) {
        if to == layout.member { data.isOnlyStaged = false }
        if to == nil, data.isOnlyStaged { return }
        guard to != nil else { return violation("the data in \(from) on \(host.name) was deleted") }
        guard from == layout.member else { return }
        version += 1
        let record = Self.isInStep ? host.record?.content : nil
        // A learner's data is only a partial copy, and a liar can hide its data from the plan.
        if record?.operation?.maintenance != nil {
            if data.cluster.voters.contains(data.member), !hasConfirmedEnd(of: data.cluster) {
                violation("agents quarantined the data of a voter on \(host.name)")
            }
        } else if host.liar == nil, data.cluster.formerVoters.contains(data.member) {
            requireConfirmation(of: .quarantine(host: host.name), record)
        }
    }

    /// An agent that has just started remembers what it has acknowledged.
    func checkMemory(of host: SimulatedHost) {
        let fault = exchange(&host.fileFault, with: nil)
        defer { host.fileFault = fault }
        var report = AgentPB.ObserveResponse()
        host.process?.managed?.acceptor.describe(&report)
        guard !host.areDisksUnreadable else { return }
        let record = host.record?.content
        if max(report.promise?.ballot ?? .init(), record?.ballot ?? .init()) < host.acknowledged.ballot {
            violation("\(host.name) has forgotten a ballot that it promised")
        }
        if let known = host.acknowledged.record, record?.order(relativeTo: known) ?? .older == .older {
            violation("\(host.name) has forgotten a record that it acknowledged")
        }
    }

    func checkRenewal(on host: SimulatedHost) {
        guard let certificate = host.serverCertificate, certificate.notBefore > wall / 1_000_000_000 + 86_400,
            host.record?.activeMembership?.voters.count ?? 0 > 1, hosts.allSatisfy({ $0 === host || !$0.hasHadWrongClock })
        else { return }
        violation("\(host.name) renewed its certificates only because its clock is wrong")
    }

    /// For a cluster that is healthy again.
    func checkNothingWasLost(_ view: ClusterView) {
        guard let record = view.record, let cluster = timeline(of: record) else { return }
        for other in timelines where other !== cluster && other.clientWrites > 0 && !hasConfirmedEnd(of: other) {
            // Data that faults have destroyed, together with every record of it, was not lost by an operation.
            guard hosts.contains(where: { $0.disk?.cluster === other && !$0.isDestroyed }) else { continue }
            violation("the writes of \(other.token) were given up without confirmation")
        }
        let members = honestHosts.filter { record.membership?.member(named: $0.name) != nil }
        for host in hosts where record.evicted.contains(host.name) && !mayHaveForked {
            let serials = pemFiles.file(SimulatedHost.paths.intermediatesDirectory + "/peer.crt", in: host.storage)?.serials.prefix(1) ?? []
            if members.contains(where: { member in serials.contains { member.identity(onPort: 2380)?.revocations?.contains($0) == false } })
            {
                violation("the intermediate CA of the evicted \(host.name) is still accepted")
            }
        }
    }

    /// HEALTHY and NO-QUORUM must be true of the honest hosts.
    func check(_ report: ClusterReport, _ view: ClusterView) {
        guard let record = view.record, let cluster = timeline(of: record) else {
            if report.level == .healthy { violation("HEALTHY without a cluster") }
            return
        }
        if report.level == .noQuorum, cluster.tolerance(honestHosts) >= 0,
            Set(cluster.voters) == Set(record.membership?.voters.map(\.memberID) ?? [])
        {
            violation("NO-QUORUM, but the honest members have a quorum")
        }
        if report.level == .noQuorum, !report.remedies.contains(.recover) { violation("NO-QUORUM without a way to recover") }
        guard report.level == .healthy, hosts.contains(where: { $0.liar == nil && $0.disk?.cluster === cluster }) else { return }
        let working = cluster.connected(hosts).compactMap(\.disk?.member)
        if let open = record.openOperation {
            let isAbandoned = !open.outcome.isEmpty || scheduler.now > lastProgressReport + 60_000_000_000
            if isAbandoned { violation("HEALTHY beside an operation that is not running") }
            if cluster.tolerance(hosts) < 0 { violation("HEALTHY without a quorum") }
            return
        }
        if cluster.members.contains(where: { $0.isLearner || !working.contains($0.id) }) {
            violation("HEALTHY, but a member is not working")
        }
        if cluster.members.map(\.peerUrl).sorted() != record.membership?.members.map(\.peerURL).sorted() {
            violation("HEALTHY with a wrong peer URL")
        }
        if cluster.voters.count < record.inventory.inventory.voters.count { violation("HEALTHY with fewer voters than the inventory has") }
        for host in honestHosts where view.agents[host.name] != nil && host.isServerReady && host.disk?.cluster === cluster {
            if !cluster.voters.contains(host.disk?.member ?? 0) { violation("HEALTHY, but a removed member still runs on \(host.name)") }
        }
    }
}
