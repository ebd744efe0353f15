// Work that an agent does regularly without being asked. Each kind has its own file and an entry in `PeriodicTaskScheduler`.

import Host
import Linux

protocol PeriodicTask: Sendable {
    associatedtype Job: Sendable

    /// Returns the work that is due now. It is called on the host's thread every few seconds, so it must be fast, and also while
    /// earlier work is running. Two orders with the same key never run at the same time.
    func due(_ hostState: HostState) -> [(key: String, job: Job)]
    /// Runs beside the host's thread, for as long as it takes. It records its result itself, on the host's thread.
    func perform(_ job: Job) async
}

// Used on the loop's thread only, but for what it is asked to look at.
final class PeriodicTaskScheduler: @unchecked Sendable {
    private let loop: EventLoop
    private let mailbox: EventLoopMailbox
    private let service: AgentService
    private let all: [any PeriodicTask]
    private var running: Set<String> = []

    private static let interval: UInt64 = 5_000_000_000

    init(_ loop: EventLoop, _ service: AgentService, _ directories: AgentPaths, host: String) {
        self.loop = loop
        mailbox = loop.mailbox
        self.service = service
        let leaves = MemberCertificateRenewal(service: service, directories: directories, host: host)
        all = [
            leaves, AgentCertificateRenewal(memberRenewal: leaves), BackupWorkerSupervisor(service: service),
            SupersededMemberCheck(service: service, directories: directories),
        ]
    }

    /// Looks for work now, and then every few seconds.
    func poll() {
        service.onHost { [self] hostState in for work in all { poll(work, hostState) } }
        loop.schedule(after: Self.interval) { [weak self] in self?.poll() }
    }

    private func poll<Work: PeriodicTask>(_ work: Work, _ hostState: HostState) {
        let due = work.due(hostState)
        guard !due.isEmpty else { return }
        mailbox.post { [self] in for (key, job) in due { begin(work, "\(Work.self) \(key)", job) } }
    }

    private func begin<Work: PeriodicTask>(_ work: Work, _ name: String, _ job: Work.Job) {
        guard running.insert(name).inserted else { return }
        let mailbox = mailbox
        Task {
            await work.perform(job)
            mailbox.post { [self] in running.remove(name) }
        }
    }
}
