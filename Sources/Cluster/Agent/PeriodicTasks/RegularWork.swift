// Work that an agent does regularly without being asked. Each kind has its own file and an entry in `RegularWorks`.

import Host
import Linux

protocol RegularWork: Sendable {
    associatedtype Order: Sendable

    /// Returns the work that is due now. It is called on the host's thread every few seconds, so it must be fast, and also while
    /// earlier work is running. Two orders with the same key never run at the same time.
    func due(_ keeper: HostKeeper) -> [(key: String, order: Order)]
    /// Runs beside the host's thread, for as long as it takes. It records its result itself, on the host's thread.
    func carryOut(_ order: Order) async
}

// Used on the loop's thread only, but for what it is asked to look at.
final class RegularWorks: @unchecked Sendable {
    private let loop: EventLoop
    private let mailbox: Mailbox
    private let service: AgentService
    private let all: [any RegularWork]
    private var underWay: Set<String> = []

    private static let interval: UInt64 = 5_000_000_000

    init(_ loop: EventLoop, _ service: AgentService, _ folders: AgentFolders, host: String) {
        self.loop = loop
        mailbox = loop.mailbox
        self.service = service
        let leaves = LeafRenewal(service: service, folders: folders, host: host)
        all = [
            leaves, IdentityRenewal(leaves: leaves), BackupProcess(service: service), SuccessionWatch(service: service, folders: folders),
        ]
    }

    /// Looks for work now, and then every few seconds.
    func look() {
        service.onHost { [self] keeper in for work in all { look(work, keeper) } }
        loop.schedule(after: Self.interval) { [weak self] in self?.look() }
    }

    private func look<Work: RegularWork>(_ work: Work, _ keeper: HostKeeper) {
        let due = work.due(keeper)
        guard !due.isEmpty else { return }
        mailbox.post { [self] in for (key, order) in due { begin(work, "\(Work.self) \(key)", order) } }
    }

    private func begin<Work: RegularWork>(_ work: Work, _ name: String, _ order: Work.Order) {
        guard underWay.insert(name).inserted else { return }
        let mailbox = mailbox
        Task {
            await work.carryOut(order)
            mailbox.post { [self] in underWay.remove(name) }
        }
    }
}
