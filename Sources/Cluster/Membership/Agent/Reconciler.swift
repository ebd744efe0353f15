// Makes the cluster match the inventory file on this host without an operator, as far as `ReconcileRules` allow. It runs the procedure of
// `covey apply` with the agent's identity. Failures are retried with a backoff, which a changed file resets.

import Advice
import Host
import IO
import Inventory
import Linux
import Operations
import Rules

struct Reconciler: Controller {
    private let agent: HostActor
    private let cluster: ClusterAccess
    private let path: String
    private let soak: Duration

    /// The intervals between observations in nanoseconds: while there is something to do, and otherwise.
    private static let shortInterval: UInt64 = 2_000_000_000
    private static let longInterval: UInt64 = 15_000_000_000

    private var document: InventoryDocument?
    private var nextPoll: UInt64 = 0
    private var nextTry: UInt64 = 0
    private var failure: String?
    private var backoff = ReconcileBackoff()
    private var status = ReconcileStatus()

    init(_ agent: HostActor, _ cluster: ClusterAccess, path: String, soak: Duration) {
        self.agent = agent
        self.cluster = cluster
        self.path = path
        self.soak = soak
    }

    mutating func runRound() async -> Duration {
        let state = await readFile()
        if state.document != document {
            (document, failure, nextPoll, nextTry) = (state.document, nil, 0, 0)
            backoff.reset()
        }
        switch state {
        case .none: await publish(ReconcileStatus())
        case .broken(let lines): await publish(ReconcileStatus(message: "ignored: \(lines.joined(separator: "; "))"), fileErrors: lines)
        case .good(let document): if agent.runtime.monotonic >= nextPoll { await poll(document) }
        }
        return .seconds(1)
    }

    private func readFile() async -> InventoryWatcher.State {
        await agent.run { host in
            host.machine.inventoryFile?.reloadIfChanged()
            return host.machine.inventoryFile?.state ?? .none
        }
    }

    private func makeCoordinator(_ document: InventoryDocument) async throws -> Coordinator {
        let (uid, record) = try await agent.run { host throws(AgentError) in (host.machine.host.uid, try host.acceptor.record()) }
        return try cluster.coordinator(document, at: path, uid: uid, known: record, soak: soak)
    }

    private mutating func poll(_ document: InventoryDocument) async {
        let decision: ReconcileRules.Decision
        do {
            let view = try await makeCoordinator(document).reader.observe(.hosts, policy: .probe)
            let name = await agent.run { $0.machine.name }
            decision = try ReconcileRules(host: name, path: path, file: document, view: view).decide()
        } catch { decision = .waiting("\(error)") }
        nextPoll = agent.runtime.monotonic + Self.shortInterval
        // The file may have changed during the observation.
        guard await readFile().document == document else { return }
        switch decision {
        case .settled(let text):
            nextPoll = agent.runtime.monotonic + Self.longInterval
            clearFailure()
            await publish(ReconcileStatus(message: text, isSettled: true))
        case .waiting(let text): await publish(ReconcileStatus(message: "waiting: \(text)"))
        case .needsOperator(let text):
            clearFailure()
            await publish(ReconcileStatus(message: "waiting for an operator: \(text)", needsOperator: true))
        case .follows(let other): await publish(ReconcileStatus(message: "\(other) is coordinating the change"))
        case .coordinates:
            if agent.runtime.monotonic >= nextTry { await coordinate(document) }
            if let failure { await publish(ReconcileStatus(message: "failed, will retry: \(failure)")) }
        }
    }

    private mutating func clearFailure() {
        failure = nil
        backoff.reset()
    }

    private mutating func coordinate(_ document: InventoryDocument) async {
        let open = await agent.run { $0.machine.knownRecord?.openOperation }
        let what = open.map { "is resuming \($0.id)" } ?? "is coordinating the change"
        await publish(ReconcileStatus(message: "this host \(what)", isCoordinating: true))
        do {
            guard try await ApplyProcedure.run(makeCoordinator(document)) != .cannotRepair else {
                throw OperationError(text: "the cluster has problems that an agent cannot repair; see: \(Remedy.show(.status))")
            }
            clearFailure()
            // The pause prevents a busy loop if the next observation asks for the same change.
            nextPoll = 0
            nextTry = agent.runtime.monotonic + Self.shortInterval
            await publish(ReconcileStatus(message: "done, checking again"))
        } catch {
            failure = "\(error)"
            nextTry = agent.runtime.monotonic + backoff.failed(chance: Double(agent.runtime.random() % 1_000) / 1_000)
        }
    }

    private mutating func publish(_ next: ReconcileStatus, fileErrors: [String] = []) async {
        guard next != status else { return }
        let isNewMessage = next.message != status.message && !next.message.isEmpty
        status = next
        await agent.run { [path] host in
            host.reconcileStatus = next
            host.files.writeReconcileStatus(path, next)
        }
        guard isNewMessage else { return }
        for line in fileErrors.isEmpty ? ["\(path): \(next.message)"] : fileErrors {
            let event: HostEvent =
                !fileErrors.isEmpty
                ? .fileRefused(line) : next.needsOperator ? .fileNeedsOperator(line) : .reconcileStatus(line, isFailure: failure != nil)
            await agent.run { $0.machine.emit(event) }
        }
    }
}
