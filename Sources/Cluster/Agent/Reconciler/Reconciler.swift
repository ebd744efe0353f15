// Makes the cluster match the inventory file on this host without an operator. The agent reads the file, asks the agents of all
// hosts it names, and does what `ReconcileRules` decide. Failures are retried after ever longer pauses; a changed file starts
// anew. If an agent is killed, the operation stays open, and the agent that conducts continues it.

import AgentAPI
import Host
import Inventory
import Linux
import Operations
import Planner
import Protobuf

// Used on the loop's thread only, but for the tasks and threads that work for it.
final class Reconciler: @unchecked Sendable {
    private let loop: EventLoop
    private let service: AgentService
    private let directories: AgentPaths
    private let host: String
    private let path: String
    private let soak: Duration

    private static let tickNanoseconds: UInt64 = 1_000_000_000
    /// The pauses between two rounds of questions to all agents: while they differ, and when all is well.
    private static let shortPollInterval: UInt64 = 2_000_000_000
    private static let longPollInterval: UInt64 = 15_000_000_000

    private var agents: (digest: String, all: AgentClient)?
    private var isPolling = false
    private var isCoordinating = false
    private var nextPoll: UInt64 = 0
    private var nextTry: UInt64 = 0
    private var failure: String?
    private var backoff = ReconcileBackoff()
    /// For the status line; empty without a file.
    private(set) var currentStatus = ReconcileStatus()

    init(_ loop: EventLoop, _ service: AgentService, _ directories: AgentPaths, _ host: String, path: String, soak: Duration) {
        self.loop = loop
        self.service = service
        self.directories = directories
        self.host = host
        self.path = path
        self.soak = soak
    }

    func begin() {
        let path = path
        service.onHost { hostState in hostState.hostInventory = InventoryWatcher(path: path) }
        tick()
    }

    private func tick() {
        let mailbox = loop.mailbox
        service.onHost { [self] hostState in
            _ = hostState.hostInventory?.reloadIfChanged()
            let state = hostState.hostInventory?.state ?? .none
            mailbox.post { self.handle(state) }
        }
        loop.schedule(after: Self.tickNanoseconds) { [weak self] in self?.tick() }
    }

    private func handle(_ state: InventoryWatcher.State) {
        switch state {
        case .none:
            resetIfChanged("")
            publishStatus(ReconcileStatus(isCoordinating: isCoordinating), nil)
        case .broken(let lines):
            resetIfChanged(lines.joined())
            let text = lines.joined(separator: "; ")
            publishStatus(ReconcileStatus(message: "ignored: \(text)", isCoordinating: isCoordinating), nil, broken: lines)
        case .good(let content):
            resetIfChanged(content.digest + " \(content.generation)")
            poll(content)
        }
    }

    private var seen = ""

    /// A new file gets a new chance at once.
    private func resetIfChanged(_ what: String) {
        guard what != seen else { return }
        seen = what
        failure = nil
        backoff.reset()
        (nextPoll, nextTry) = (0, 0)
    }

    // MARK: Looking

    private func poll(_ content: InventoryWatcher.Content) {
        guard !isPolling, !isCoordinating, Clock.monotonic() >= nextPoll else { return }
        let inventory = content.inventory
        do throws(OperationError) {
            if agents?.digest != content.digest {
                agents?.all.client.close()
                agents = (content.digest, try AgentClient(inventory, CallerIdentity.toAgents(directories)))
            }
        } catch { return publishStatus(ReconcileStatus(message: "waiting: \(error.text)"), inventory) }
        guard let all = agents?.all else { return }
        isPolling = true
        let (host, path, mailbox) = (host, path, loop.mailbox)
        Task {
            let responses = await all.observe(inventory.hosts.map(\.name), inventory.name, retriesWhenBusy: false)
            let rules = ReconcileRules(
                host: host, path: path, inventory: inventory, agents: responses.mapValues { ReconcileRules.AgentReport($0) },
                isSame: { InventoryWatcher.Content(inventory: inventory, text: "").isSame(as: $0) })
            let decision = rules.decide()
            mailbox.post { [self] in apply(decision, content) }
        }
    }

    private func apply(_ decision: ReconcileRules.Decision, _ content: InventoryWatcher.Content) {
        isPolling = false
        let now = Clock.monotonic()
        nextPoll = now + Self.shortPollInterval
        // The file may have changed while all agents were asked.
        guard seen == content.digest + " \(content.generation)" else { return }
        switch decision {
        case .settled(let text):
            nextPoll = now + Self.longPollInterval
            clearFailure()
            publishStatus(ReconcileStatus(message: text, isSettled: true), content.inventory)
        case .waiting(let text):
            publishStatus(ReconcileStatus(message: "waiting: \(text)"), content.inventory)
        case .needsOperator(let text):
            clearFailure()
            publishStatus(ReconcileStatus(message: "waiting for an operator: \(text)", needsOperator: true), content.inventory)
        case .follows(let other):
            publishStatus(ReconcileStatus(message: "\(other) is coordinating the change"), content.inventory)
        case .coordinates(let resuming):
            if now >= nextTry { return coordinate(content, resuming) }
            if let failure { publishStatus(ReconcileStatus(message: "failed, will retry: \(failure)"), content.inventory) }
        }
    }

    private func clearFailure() {
        failure = nil
        backoff.reset()
    }

    // MARK: Conducting

    private func coordinate(_ content: InventoryWatcher.Content, _ resuming: AgentPB.Operation?) {
        isCoordinating = true
        let what = resuming.map { "is resuming \($0.id)" } ?? "is coordinating the change"
        publishStatus(ReconcileStatus(message: "this host \(what)", isCoordinating: true), content.inventory)
        let work = ReconcileCoordinator(
            content: content, path: path, directories: directories, host: host, resuming: resuming, soak: soak)
        let mailbox = loop.mailbox
        BackgroundThread(name: "coordinator") { [self] in
            let failure = work.run()
            mailbox.post { self.ended(failure, content) }
        }.detach()
    }

    private func ended(_ failure: OperationError?, _ content: InventoryWatcher.Content) {
        isCoordinating = false
        nextPoll = 0
        guard let failure else {
            clearFailure()
            // Keeps the agent from running in circles if the next look wants the same change again.
            nextTry = Clock.monotonic() + Self.shortPollInterval
            return publishStatus(ReconcileStatus(message: "done, checking again"), content.inventory)
        }
        self.failure = failure.text
        nextTry = Clock.monotonic() + backoff.failed(chance: Double.random(in: 0..<1))
        publishStatus(ReconcileStatus(message: "failed, will retry: \(failure.text)"), content.inventory)
    }

    // MARK: Telling

    private func publishStatus(_ next: ReconcileStatus, _ inventory: Inventory?, broken: [String] = []) {
        guard next != currentStatus else { return }
        let isText = next.message != currentStatus.message
        currentStatus = next
        let (path, host) = (path, host)
        service.onHost { hostState in
            hostState.reconcileStatus = next
            if let inventory { hostState.cluster(inventory.name).files.writeReconcileStatus(inventory, path, next) }
        }
        guard isText, !next.message.isEmpty else { return }
        for line in broken.isEmpty ? ["\(path): \(next.message)"] : broken {
            TerminalOutput.error("\(UTCTime.clock(Clock.wall()))  \(inventory?.name ?? "-")  \(line)\n")
            let event: HostEvent =
                !broken.isEmpty
                ? .fileRefused(line) : next.needsOperator ? .fileNeedsOperator(line) : .reconcileStatus(line, isFailure: failure != nil)
            event.emit(on: host, of: inventory?.name ?? "")
        }
    }
}
