// Makes the cluster match the inventory file on this host without an operator. The agent reads the file, asks the agents of all
// hosts it names, and does what `ConvergenceRules` decide. Failures are retried after ever longer pauses; a changed file starts
// anew. If an agent is killed, the operation stays open, and the agent that conducts continues it.

import AgentAPI
import Host
import Inventory
import Linux
import Operations
import Planner
import Protobuf

// Used on the loop's thread only, but for the tasks and threads that work for it.
final class Convergence: @unchecked Sendable {
    private let loop: EventLoop
    private let service: AgentService
    private let folders: AgentFolders
    private let host: String
    private let path: String
    private let soak: Duration

    private static let tickNanoseconds: UInt64 = 1_000_000_000
    /// The pauses between two rounds of questions to all agents: while they differ, and when all is well.
    private static let soon: UInt64 = 2_000_000_000
    private static let later: UInt64 = 15_000_000_000

    private var agents: (digest: String, all: Agents)?
    private var isLooking = false
    private var isConducting = false
    private var nextLook: UInt64 = 0
    private var nextTry: UInt64 = 0
    private var failure: String?
    private var backoff = ConvergenceBackoff()
    /// For the status line; empty without a file.
    private(set) var news = ConvergenceNews()

    init(_ loop: EventLoop, _ service: AgentService, _ folders: AgentFolders, _ host: String, path: String, soak: Duration) {
        self.loop = loop
        self.service = service
        self.folders = folders
        self.host = host
        self.path = path
        self.soak = soak
    }

    func begin() {
        let path = path
        service.onHost { keeper in keeper.hostInventory = HostInventory(path: path) }
        tick()
    }

    private func tick() {
        let mailbox = loop.mailbox
        service.onHost { [self] keeper in
            _ = keeper.hostInventory?.look()
            let state = keeper.hostInventory?.state ?? .none
            mailbox.post { self.saw(state) }
        }
        loop.schedule(after: Self.tickNanoseconds) { [weak self] in self?.tick() }
    }

    private func saw(_ state: HostInventory.State) {
        switch state {
        case .none:
            isNew("")
            tell(ConvergenceNews(isConducting: isConducting), nil)
        case .broken(let lines):
            isNew(lines.joined())
            let text = lines.joined(separator: "; ")
            tell(ConvergenceNews(news: "ignored: \(text)", isConducting: isConducting), nil, broken: lines)
        case .good(let content):
            isNew(content.digest + " \(content.generation)")
            look(content)
        }
    }

    private var seen = ""

    /// A new file gets a new chance at once.
    private func isNew(_ what: String) {
        guard what != seen else { return }
        seen = what
        failure = nil
        backoff.reset()
        (nextLook, nextTry) = (0, 0)
    }

    // MARK: Looking

    private func look(_ content: HostInventory.Content) {
        guard !isLooking, !isConducting, Clock.monotonic() >= nextLook else { return }
        let inventory = content.inventory
        do throws(FleetFailure) {
            if agents?.digest != content.digest {
                agents?.all.client.close()
                agents = (content.digest, try Agents(inventory, FleetIdentity.toAgents(folders)))
            }
        } catch { return tell(ConvergenceNews(news: "waiting: \(error.text)"), inventory) }
        guard let all = agents?.all else { return }
        isLooking = true
        let (host, path, mailbox) = (host, path, loop.mailbox)
        Task {
            let answers = await all.observe(inventory.hosts.map(\.name), inventory.name, isPatient: false)
            let rules = ConvergenceRules(
                host: host, path: path, inventory: inventory, agents: answers.mapValues { ConvergenceRules.Agent($0) },
                isSame: { HostInventory.Content(inventory: inventory, text: "").isSame(as: $0) })
            let decision = rules.decide()
            mailbox.post { [self] in decided(decision, content) }
        }
    }

    private func decided(_ decision: ConvergenceRules.Decision, _ content: HostInventory.Content) {
        isLooking = false
        let now = Clock.monotonic()
        nextLook = now + Self.soon
        // The file may have changed while all agents were asked.
        guard seen == content.digest + " \(content.generation)" else { return }
        switch decision {
        case .settled(let text):
            nextLook = now + Self.later
            forget()
            tell(ConvergenceNews(news: text, isSettled: true), content.inventory)
        case .waiting(let text):
            tell(ConvergenceNews(news: "waiting: \(text)"), content.inventory)
        case .needsOperator(let text):
            forget()
            tell(ConvergenceNews(news: "waiting for an operator: \(text)", needsOperator: true), content.inventory)
        case .follows(let other):
            tell(ConvergenceNews(news: "\(other) is coordinating the change"), content.inventory)
        case .conducts(let resuming):
            if now >= nextTry { return conduct(content, resuming) }
            if let failure { tell(ConvergenceNews(news: "failed, will retry: \(failure)"), content.inventory) }
        }
    }

    private func forget() {
        failure = nil
        backoff.reset()
    }

    // MARK: Conducting

    private func conduct(_ content: HostInventory.Content, _ resuming: AgentPB.Operation?) {
        isConducting = true
        let what = resuming.map { "is resuming \($0.id)" } ?? "is coordinating the change"
        tell(ConvergenceNews(news: "this host \(what)", isConducting: true), content.inventory)
        let work = Conductor(
            content: content, path: path, folders: folders, host: host, resuming: resuming, soak: soak)
        let mailbox = loop.mailbox
        BackgroundThread(name: "conductor") { [self] in
            let failure = work.run()
            mailbox.post { self.ended(failure, content) }
        }.detach()
    }

    private func ended(_ failure: FleetFailure?, _ content: HostInventory.Content) {
        isConducting = false
        nextLook = 0
        guard let failure else {
            forget()
            // Keeps the agent from running in circles if the next look wants the same change again.
            nextTry = Clock.monotonic() + Self.soon
            return tell(ConvergenceNews(news: "done, checking again"), content.inventory)
        }
        self.failure = failure.text
        nextTry = Clock.monotonic() + backoff.failed(chance: Double.random(in: 0..<1))
        tell(ConvergenceNews(news: "failed, will retry: \(failure.text)"), content.inventory)
    }

    // MARK: Telling

    private func tell(_ next: ConvergenceNews, _ inventory: Inventory?, broken: [String] = []) {
        guard next != news else { return }
        let isText = next.news != news.news
        news = next
        let (path, host) = (path, host)
        service.onHost { keeper in
            keeper.convergence = next
            if let inventory { keeper.cluster(inventory.name).files.leaveNews(inventory, path, next) }
        }
        guard isText, !next.news.isEmpty else { return }
        for line in broken.isEmpty ? ["\(path): \(next.news)"] : broken {
            Output.error("\(UTCTime.clock(Clock.wall()))  \(inventory?.name ?? "-")  \(line)\n")
            let event: HostEvent =
                !broken.isEmpty
                ? .fileRefused(line) : next.needsOperator ? .fileNeedsOperator(line) : .fileNews(line, isFailure: failure != nil)
            event.tell(on: host, of: inventory?.name ?? "")
        }
    }
}
