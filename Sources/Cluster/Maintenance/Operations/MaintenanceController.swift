// One agent's part in self-healing (ADR 33). `observe` and `act` run in two loops, so that the host keeps voting during its own operations.

import Advice
import AgentProtocol
import BackupModel
import Inventory
import Primitives
import Rules
import Synchronization

package final class MaintenanceController: Sendable {
    private typealias Decision = MaintenanceRules.Decision

    /// The attempts at one kind of action, since it became necessary.
    private struct Attempts {
        var next: Duration
        var failures = 0
        var lastError = ""
        /// The value of `fullness` when a compaction did not suffice.
        var fullStore: [Int64]?
    }

    private struct State {
        var detector: FailureDetector
        var growth = GrowthForecast()
        var growthWarning: String?
        /// The last observation, until it has been acted on.
        var view: ClusterView?
        /// An observation is outdated if it began before the end of an own operation, or before a shutdown was requested.
        var validFrom = Duration.zero
        var decisions: [Decision] = []
        var attempts: [String: Attempts] = [:]
        /// By kind, when a routine action may be repeated.
        var cooldowns: [String: Duration] = [:]
        /// The record of an open operation: since when it is unchanged, and when its owner's member last served.
        var open: (digest: [UInt8], since: Duration, ownerSeen: Duration)?
        /// While a shutdown is pending: when a member last served, or else when the shutdown was requested.
        var quorumSeen: Duration?
        var mayShutDown = false
    }

    /// After this many failures in a row, an operator is needed. The attempts continue.
    private static let failuresMax = 3

    private let host: String
    private let runtime: any Runtime
    /// Returns a coordinator for the inventory in effect; nil if the host has no record.
    private let makeCoordinator: @Sendable () async throws -> Coordinator?
    private let state: Mutex<State>
    private var now: Duration { .nanoseconds(runtime.monotonic) }

    package init(host: String, _ runtime: any Runtime, makeCoordinator: @escaping @Sendable () async throws -> Coordinator?) {
        (self.host, self.runtime, self.makeCoordinator) = (host, runtime, makeCoordinator)
        state = Mutex(State(detector: FailureDetector(host: host)))
    }

    /// This host's vote: why it does not agree to a replacement; nil if it does.
    package func objection(toReplacing name: String, _ record: ClusterRecord) -> String? {
        state.withLock { $0.detector.objection(toReplacing: name, record, at: now) }
    }

    /// Whether the host is waiting to reboot or to power off.
    package var isShutdownPending: Bool {
        get { state.withLock { $0.quorumSeen != nil } }
        set {
            state.withLock { state in
                guard newValue != (state.quorumSeen != nil) else { return }
                (state.quorumSeen, state.mayShutDown, state.validFrom) = (newValue ? now : nil, false, now)
            }
        }
    }

    package var mayShutDown: Bool { state.withLock { $0.mayShutDown } }

    package var findings: [(problem: HealthProblem, text: String)] {
        state.withLock { state in
            state.decisions.compactMap { decision in
                switch decision {
                case .waiting(let text): return (.waiting, text)
                case .needsOperator(let text): return (.healingBlocked, text)
                case .start(let action):
                    guard let attempts = state.attempts[action.kind], attempts.failures > 0 else { return nil }
                    let problem: HealthProblem = action == .space(host: nil) ? .spaceExhausted : .healingBlocked
                    return (
                        attempts.failures < Self.failuresMax ? .waiting : problem,
                        "\(action.text) failed, and is retried: \(attempts.lastError)"
                    )
                }
            } + (state.growthWarning.map { [(.growth, $0)] } ?? [])
        }
    }

    // MARK: Observing

    /// Returns the time until the next observation. Without automatic replacement, an idle agent probes only its own member.
    package func observe() async -> Duration {
        let began = now
        var view = ClusterView()
        do {
            if let coordinator = try await makeCoordinator() { view = await observe(coordinator) }
        } catch {
            state.withLock { $0.decisions = [.needsOperator("the cluster cannot be observed: \(error)")] }
            return .seconds(10)
        }
        return state.withLock { state in
            state.detector.record(view, at: now, wall: runtime.now)
            forecast(view, &state)
            guard began >= state.validFrom else { return .zero }
            (state.view, state.decisions) = (view, decide(view, &state))
            if state.quorumSeen != nil || view.record?.openOperation?.maintenance == .reboot(host: host) { return .seconds(1) }
            guard let settings = view.record?.inventory.inventory.maintenance, settings.replacesMembers else { return .seconds(10) }
            return min(.seconds(10), settings.gracePeriod / 4)
        }
    }

    private func observe(_ coordinator: Coordinator) async -> ClusterView {
        var view = ClusterView()
        view.record = coordinator.reader.record
        guard view.record?.activeMembership?.member(named: host) != nil else { return view }
        if !coordinator.inventory.maintenance.replacesMembers, !isShutdownPending, view.record?.openOperation?.maintenance == nil {
            view = await coordinator.reader.probeMembers([host])
            guard MaintenanceRules(host: host, view)?.mayHaveWork(wall: runtime.now) == true else { return view }
        }
        return await coordinator.reader.observe(.full, policy: .probe)
    }

    private func forecast(_ view: ClusterView, _ state: inout State) {
        state.growthWarning = nil
        guard let facts = view.members[host]?.facts, let quota = view.record?.inventory.inventory.quotaBytes else { return }
        state.growth.record(facts.storeBytesInUse, at: now)
        state.growthWarning = state.growth.timeLeft(quota: quota).map {
            "at its current growth, the store reaches the quota in \(ClusterReport.age($0.components.seconds)); "
                + "see \(Remedy.show(.diskUsage))"
        }
    }

    private func decide(_ view: ClusterView, _ state: inout State) -> [Decision] {
        let rules = MaintenanceRules(host: host, view)
        if let seen = state.quorumSeen {
            let hasQuorum = view.members.values.contains(where: \.isHealthy)
            if hasQuorum { state.quorumSeen = now }
            let isStopped = ["inactive", "failed"].contains(view.agents[host]?.unit?.active)
            // A host that is joining may become a voter at any moment.
            let isNeeded = rules.map { $0.delaysReboot && !isStopped } ?? (view.record?.joining.contains(host) == true)
            #if PLANTED_DEFECTS
                if PlantedDefect.uncoordinatedReboots.isPlanted { state.mayShutDown = true }
            #endif
            if !isNeeded || !hasQuorum && now - seen > .seconds(60) { state.mayShutDown = true }
        }
        guard let rules, let record = view.record, !state.mayShutDown else { return [] }
        let reboot = state.quorumSeen == nil ? [] : [rules.reboot()]
        if let open = record.openOperation {
            if state.open?.digest != record.digest { state.open = (record.digest, now, now) }
            if case .agent(let owner)? = Principal(commonName: open.owner), view.members[owner]?.isHealthy == true {
                state.open?.ownerSeen = now
            }
            // A retry does not end a problem, so its finding stays.
            return reboot + state.decisions.filter { if case .start(let action) = $0 { action.kind == open.kind } else { false } }
        }
        let failures = state.attempts[MaintenanceAction.replace(nil).kind]?.failures ?? 0
        let decisions = rules.decisions(state.detector, attempts: failures, at: now, wall: runtime.now) + reboot
        var attempts: [String: Attempts] = [:]
        for case .start(let action) in decisions {
            attempts[action.kind] = state.attempts[action.kind] ?? Attempts(next: now + delay(before: action, view))
        }
        state.attempts = attempts
        return decisions
    }

    /// Hosts that reach the same decision start at different times, and not before the others have observed the same.
    private func delay(before action: MaintenanceAction, _ view: ClusterView) -> Duration {
        let rank = view.members.count { $0.key < host && $0.value.isHealthy }
        switch action {
        case .replace, .space(nil): return .seconds(2 + 15 * rank)
        case .reboot: return .milliseconds(500 * rank)
        case .space, .leader: return .nanoseconds(view.record?.inventory.inventory.quietTime ?? 0) + .seconds(rank)
        }
    }

    // MARK: Acting

    /// Runs at most one operation, based on the last observation. Returns what happened, for the log.
    package func act() async -> (text: String, isFailure: Bool)? {
        guard let (action, view) = state.withLock({ nextAction(&$0) }) else { return nil }
        defer { state.withLock { ($0.view, $0.validFrom) = (nil, now) } }
        do {
            guard let coordinator = try await makeCoordinator() else { return nil }
            guard let open = view.record?.openOperation else {
                try await MaintenanceSteps.run(action, coordinator, view)
                state.withLock { succeed(action, &$0) }
                return ("\(action.text): \(action.isReboot ? "approved" : "done")", false)
            }
            let isDone = action == .reboot(host: host)
            try await coordinator.begin(action, view).close(isDone ? "done" : "aborted", isDone ? "" : "\(open.owner) did not finish it")
            return ("\(action.text): \(isDone ? "done" : "interrupted")", !isDone)
        } catch {
            let failure = OperationError(error)
            let jitter = Duration.milliseconds(runtime.random() % 2_000)
            state.withLock { state in
                guard var attempts = state.attempts[action.kind] else { return }
                // Losing the lock to another coordinator is no failure.
                if failure.kind != .locked { (attempts.failures, attempts.lastError) = (attempts.failures + 1, failure.text.reported) }
                attempts.next = now + jitter + .seconds(1 << min(action.isReboot ? 3 : 9, attempts.failures * (action.isReboot ? 1 : 2)))
                attempts.fullStore = action == .space(host: nil) && failure.kind == .refused ? fullness(view) : nil
                if attempts.fullStore != nil { (attempts.failures, attempts.next) = (Self.failuresMax, now + .seconds(10)) }
                state.attempts[action.kind] = attempts
            }
            return ("\(action.text) failed: \(failure.text.reported)", failure.kind != .locked)
        }
    }

    private func nextAction(_ state: inout State) -> (MaintenanceAction, ClusterView)? {
        guard let view = state.view, !view.agents.isEmpty, !state.mayShutDown, MaintenanceRules(host: host, view) != nil else { return nil }
        if let open = view.record?.openOperation {
            guard let action = open.maintenance, let seen = state.open, view.members[host]?.isHealthy == true else { return nil }
            let isOwn = open.owner == Principal.agent(host: host).description
            // The record does not change during a compaction and the defragmentation of every member.
            let limit = StoreTimeout.seconds(
                3_600, storeBytes: action.isReboot ? 0 : (view.storeBytes ?? 0) * Int64(view.members.count + 1))
            let isAbandoned = now - seen.ownerSeen > .seconds(action.isReboot ? 300 : 30) || now - seen.since > .seconds(limit)
            return isOwn || isAbandoned ? (action, view) : nil
        }
        for case .start(let action) in state.decisions {
            guard let attempts = state.attempts[action.kind],
                attempts.next + .seconds(attempts.fullStore == fullness(view) ? 600 : 0) <= now
            else { continue }
            if action == .space(host: nil) || state.cooldowns[action.kind] ?? now <= now { return (action, view) }
        }
        return nil
    }

    /// Changes when keys are deleted, the history is compacted or the quota is raised.
    private func fullness(_ view: ClusterView) -> [Int64] {
        let (facts, quota) = (view.members[host]?.facts, view.record?.inventory.inventory.quotaBytes ?? 1)
        return [facts?.revision ?? 0, (facts?.storeBytesInUse ?? 0) * 10 / quota, quota]
    }

    private func succeed(_ action: MaintenanceAction, _ state: inout State) {
        (state.attempts[action.kind], state.decisions) = (nil, [])
        switch action {
        case .reboot: state.mayShutDown = state.quorumSeen != nil
        case .space(_?): state.cooldowns[action.kind] = now + .seconds(3_600)
        case .leader: state.cooldowns[action.kind] = now + .seconds(300)
        case .replace, .space(nil): break
        }
    }
}
