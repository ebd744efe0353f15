// An operation that holds the lock. It is the only way to commit a record or to send a step, so every mutation is fenced.

import AgentProtocol
import BackupModel
import Inventory
import Primitives
import Protobuf
import Rules
import Synchronization

package final class OpenOperation: Sendable {
    package let id: String
    package let isResumed: Bool
    package let coordinator: Coordinator
    private let lock: OperationLock
    private let state: Mutex<(record: ClusterRecord, hasMadeChanges: Bool, status: OperationStatus)>

    init(_ lock: OperationLock, _ record: ClusterRecord, _ coordinator: Coordinator, isResumed: Bool) {
        (self.lock, self.coordinator, self.isResumed) = (lock, coordinator, isResumed)
        guard let operation = record.openOperation else { unreachable("the record that takes the lock opens an operation") }
        id = operation.id
        var status = OperationStatus()
        status.operation = id
        state = Mutex((record, false, status))
    }

    package var environment: Environment { coordinator.environment }
    package var runtime: any Runtime { environment.runtime }
    package var console: any OperatorConsole { environment.console }
    package var agents: AgentPool { coordinator.reader.agents }

    /// The last committed record.
    package var record: ClusterRecord { state.withLock { $0.record } }
    /// The inventory that the operation puts into effect.
    package var inventory: Inventory { record.target.inventory }
    package var voters: [String] { record.membership?.voters.map(\.name) ?? [] }
    package var overrides: SafetyCheckOverrides { record.operation?.overrides ?? SafetyCheckOverrides() }
    var hasMadeChanges: Bool { state.withLock { $0.hasMadeChanges } }

    /// For a change that the operation makes outside the hosts, and that leaves it half done if it fails.
    package func noteChange() { state.withLock { $0.hasMadeChanges = true } }

    package func host(_ name: String) throws(OperationError) -> Inventory.Host {
        guard let host = record.hosts.first(where: { $0.name == name }) else {
            throw OperationError(.usage, text: "\(name) is not a host of this cluster")
        }
        return host
    }

    // MARK: The record

    package func commit(_ change: @escaping @Sendable (inout ClusterRecord) -> Void) async throws(OperationError) {
        let before = record
        var after = before
        change(&after)
        guard after != before else { return }
        invariant(after.operation?.id == id && after.uid == before.uid, "an operation changes neither its own ID nor the cluster's")
        invariant(before.endedTimelines.allSatisfy { after.hasEnded($0.token) }, "a timeline that has ended stays ended")
        invariant(before.evicted.allSatisfy(after.evicted.contains), "an evicted host stays evicted")
        if after.membership != before.membership { noteChange() }
        try await lock.commit(change)
        let committed = await lock.head?.content ?? after
        state.withLock { $0.record = committed }
    }

    package func hasPassed(_ checkpoint: String) -> Bool { record.operation?.completed.contains(checkpoint) == true }

    package func pass(_ checkpoint: String) async throws(OperationError) {
        if !hasPassed(checkpoint) { try await commit { $0.operation?.completed.append(checkpoint) } }
    }

    /// The hosts that have passed the checkpoint `"NAME HOST"`, in that order.
    package func hosts(past name: String) -> [String] {
        (record.operation?.completed ?? []).filter { $0.hasPrefix(name + " ") }.map { String($0.dropFirst(name.count + 1)) }
    }

    func close(_ state: String, _ outcome: String, isAborted: Bool = false) async throws(OperationError) {
        try await commit { record in
            record.operation?.state = state
            record.operation?.outcome = outcome.reported
            record.operation?.isAborted = isAborted
            record.target = record.inventory
        }
    }

    // MARK: Observations

    package func observe(_ detail: ClusterReader.Detail = .health) async -> ClusterView {
        await lock.update(record.acceptors)
        return await counting(await coordinator.reader.observe(detail, against: record.target))
    }

    package func probeMembers(isDetailed: Bool = false) async -> ClusterView {
        let fenced = await lock.fenced
        await lock.update(voters.filter { !fenced.contains($0) })
        return await counting(await coordinator.reader.probeMembers(isDetailed: isDetailed))
    }

    /// A host that has not seen this ballot may still obey an earlier coordinator, so its member cannot be relied on.
    private func counting(_ view: ClusterView) async -> ClusterView {
        var view = view
        let fenced = await lock.fenced
        for (host, member) in view.members where member.isHealthy && !fenced.contains(host) {
            view.members[host]?.health = .unknown("its agent has not acknowledged the lock")
        }
        return view
    }

    // MARK: Steps

    /// Sends a step. `changesHost` is false for steps that leave nothing to undo, such as the upload of a release.
    @discardableResult
    package func step<Request: WireMessage, Response: WireMessage>(
        _ name: String, on host: String, _ method: MethodDescriptor, returning type: Response.Type = AgentPB.StepResponse.self,
        seconds: Int = 15, policy: CallPolicy = .repeatable, changesHost: Bool = true, _ request: (AgentPB.StepHeader) -> Request
    ) async throws(OperationError) -> Response {
        await lock.update([host])
        do throws(OperationError) {
            let response: Response = try await agents.call(host, method, request(header(name)), seconds: seconds, policy: policy)
            let isChanged = (response as? AgentPB.StepResponse)?.isChanged ?? true
            if changesHost && isChanged { noteChange() }
            return response
        } catch var error {
            // The step may have taken effect all the same.
            if changesHost { noteChange() }
            if error.cause == nil, !runtime.isInterrupted { error.cause = .stepFailed }
            throw error
        }
    }

    private func header(_ step: String) -> AgentPB.StepHeader {
        AgentPB.StepHeader(cluster: agents.cluster, operation: id, ballot: lock.ballot, step: step)
    }

    /// Repeats the progress report for as long as `work` takes, so that the hosts can tell this operation from an abandoned one.
    func withHeartbeats(_ work: () async throws(OperationError) -> Void) async throws(OperationError) {
        async let _: Void = sendHeartbeats()
        try await work()
    }

    private func sendHeartbeats() async {
        while !Task.isCancelled, !runtime.isInterrupted {
            await report { $0.number += 1 }
            if !Task.isCancelled { await runtime.sleep(OperationStatus.heartbeatInterval) }
        }
    }

    /// Reports progress to the hosts, for `covey op show` and the status page. A lost report is replaced by the next one.
    func report(_ change: (inout OperationStatus) -> Void) async {
        let status = state.withLock { state -> OperationStatus? in
            let before = state.status
            change(&state.status)
            guard state.status != before else { return nil }
            state.status.number = max(state.status.number + 1, Int64(clamping: runtime.wall / 1_000_000))
            return state.status
        }
        guard let status else { return }
        let (agents, fenced) = (agents, await lock.fenced)
        _ = await record.acceptors.filter(fenced.contains).concurrentResults {
            try await agents.call($0, RPC.Agent.reportProgress, status, seconds: 1, policy: .probe) as AgentPB.Empty
        }
    }

    // MARK: Waiting

    func storeTimeout(seconds base: Int) -> Int { coordinator.reader.storeTimeout(seconds: base) }

    /// How much of a snapshot the member has received; nil if it receives none, or does not say.
    func snapshotProgress(of host: String) async -> String? {
        // The progress is only displayed, and a member that is starting serves no metrics.
        (try? await agents.memberPage("/loopback/metrics", of: host)).flatMap(TransferProgress.init(ofSnapshotIn:)).map {
            "receiving a snapshot: \($0)"
        }
    }

    /// Polls until `condition` holds. If `host` is given, the wait ends early when its server keeps crashing, and shows its last error.
    package func wait(
        seconds: Int, _ what: String, of host: String? = nil, every interval: Duration = .milliseconds(100),
        exitsMax: UInt32 = StartupMonitor.exitsMax, until condition: () async -> Bool
    ) async throws(OperationError) {
        let began = runtime.monotonic
        let end = runtime.deadline(.seconds(seconds))
        var (reporter, startup, nextPoll) = (WaitReporter(since: began), StartupMonitor(endsMax: exitsMax), began + 1_000_000_000)
        while !(await condition()) {
            let now = runtime.monotonic
            var unit: AgentPB.UnitState?
            var cause = ""
            if let host, now >= nextPoll || now >= end {
                nextPoll = now + 1_000_000_000
                // The agent may be restarting, and is asked again.
                let report = try? await agents.observe(host, policy: .probe)
                let unmounted = report?.problems.first { $0.name == HealthProblem.missingMount.rawValue }
                unit = report?.unit
                cause = unmounted.map { "; \($0.evidence.reported)" } ?? unit?.lastLogSuffix ?? ""
                // The agent starts the server when its disk arrives.
                if let unit, unmounted == nil, let why = startup.failureReason(unit) {
                    throw OperationError(.stopped, text: "\(what): \(why)", cause: unit.hasDifferentData ? .dataDiffers : .crashLoop)
                }
            }
            guard now < end else { throw OperationError(.stopped, text: "\(what) (waited \(seconds) s)\(cause)") }
            if runtime.isInterrupted { throw OperationError(.stopped, text: "interrupted while waiting: \(what) yet") }
            var why = "\(what) yet" + (unit.map { "; the server is \($0.summary)\(cause)" } ?? "")
            if let host, unit != nil, reporter.isDue(at: now), let progress = await snapshotProgress(of: host) { why += "; \(progress)" }
            if host == nil || unit != nil, let line = reporter.line(why, at: now) {
                console.log(line)
                await report { $0.waiting = why }
            }
            // A long wait needs no fine resolution.
            await runtime.sleep(max(interval, min(.seconds(2), .nanoseconds((now - began) / 10))))
        }
        await report { $0.waiting = "" }
    }

    /// Nil if the agent does not respond.
    package func unit(of host: String) async -> AgentPB.UnitState? {
        // Callers poll, and treat a missing state as unknown.
        (try? await agents.observe(host, policy: .probe))?.unit
    }
}
