// An operator's connections to one cluster, for the duration of a command.

import Advice
import CLI
import IO
import Inventory
import Linux
import Operations
import Rules

struct OperatorSession: Sendable {
    let coordinator: Coordinator
    let identity: CallerIdentity
    let transport: GRPCAgentTransport
    /// For the members' metrics pages.
    let memberHTTP: MemberHTTPClient
    fileprivate let anonymousHTTP: MemberHTTPClient
    let command: ClusterCommand
    private let interruption: InterruptHandler

    fileprivate init(
        _ command: ClusterCommand, _ interruption: InterruptHandler, anonymousHTTP: MemberHTTPClient,
        memberHTTP: (CallerIdentity) -> MemberHTTPClient
    )
        throws(OperationError)
    {
        let (uid, values) = (try command.uid, command.values)
        // A saved plan has been reviewed with its losses, and no other one is executed.
        let isConfirmed = command.flag("yes") || command.name == "apply" && !command.text("plan").isEmpty
        var (environment, identity, transport) = try Environment.ofOperator(
            command.file, command.directory, interruption: interruption, confirmation: isConfirmed ? .assumeYes : .prompt)
        if values.option("soak") != nil { environment.soak = .nanoseconds(values.duration("soak")) }
        if values.option("catch-up-timeout") != nil { environment.catchUpTimeout = .nanoseconds(values.duration("catch-up-timeout")) }
        environment.isSuccessor = command.flag("successor")
        coordinator = try Coordinator(command.source, uid: uid, environment)
        (self.identity, self.transport, self.memberHTTP) = (identity, transport, memberHTTP(identity))
        (self.command, self.interruption) = (command, interruption)
        self.anonymousHTTP = anonymousHTTP
        for event in identity.caSet?.events ?? [] { environment.console.log(event) }
    }

    var agents: AgentPool { coordinator.agents }
    var reader: ClusterReader { coordinator.reader }
    var console: any OperatorConsole { coordinator.console }

    var inventory: Inventory { coordinator.inventory }
    var runtime: any Runtime { coordinator.environment.runtime }

    /// Throws unless the cluster has been bootstrapped.
    func membership(_ view: ClusterView) throws(OperationError) -> Ledger { try coordinator.checking { try view.activeMembership() } }

    /// A full view in which members whose agents are unreachable were probed directly, because they may still be serving.
    func observeForRecovery() async throws(OperationError) -> ClusterView {
        var view = await reader.observe(.full)
        let silent = (view.record?.hosts ?? []).filter {
            view.agents[$0.name] == nil && view.ledger?.member(named: $0.name) != nil && !agents.excluded.contains($0.name)
        }
        let credentials = identity.toMembers
        let reports = await silent.concurrentMap {
            await MemberClient(host: $0, address: $0.address, credentials: credentials).probe(isDetailed: true)
        }
        for (host, report) in zip(silent, reports) where report.state == .healthy { view.add(report, of: host.name) }
        // A member that rejects this machine's login or certificate runs, too.
        let running = zip(silent, reports).filter { _, report in
            report.memberId != 0 || report.rejection == .login || report.rejection == .handshake
        }.map { $0.0.name }
        guard !reports.contains(where: { $0.state == .healthy }), view.ledger?.voters.map(\.name).isMajority(running.contains) == true
        else {
            return view
        }
        throw OperationError(
            .refused,
            text: "the members on \(running.joined(separator: ", ")) are running and may have a quorum, but their agents are unreachable. "
                + "Start their agents, or switch the hosts off.")
    }

    /// These hosts are neither contacted nor believed. An unknown name is refused, because the intended host would be trusted.
    func exclude(_ hosts: [String]) throws(OperationError) {
        // After the loss of all hosts, the inventory lists the new ones, and only the certificates still name the former ones.
        let certificates = coordinator.environment.certificates
        let former = try (certificates?.issued() ?? []) + (certificates?.revoked() ?? [])
        let known = Set(former.filter(\.belongsToHost).map(\.owner)).union(agents.excluded)
        if let unknown = hosts.first(where: { agents.address(of: $0) == nil && !known.contains($0) }) {
            throw OperationError(.usage, text: "\(unknown) is not a host in \(coordinator.file)")
        }
        agents.exclude(hosts)
    }

    /// Polls until `condition` holds, outside an operation.
    func poll(seconds: Int64, _ what: String, until condition: () async throws(OperationError) -> Bool) async throws(OperationError) {
        let began = runtime.monotonic
        var reporter = WaitReporter(since: began)
        while try await !condition() {
            guard (runtime.monotonic - began) / 1_000_000_000 < seconds else {
                throw OperationError(.stopped, text: "\(what) (waited \(seconds) s)")
            }
            if let line = reporter.line("\(what) yet", at: runtime.monotonic) { console.log(line) }
            await runtime.sleep(.milliseconds(250))
        }
    }

    /// After a rotation of the agent CA, the agents let this machine in only once it has the new CA, which they therefore give to anybody.
    func withRotatedCAs() async throws(OperationError) -> OperatorSession {
        guard ClusterCAs.areOnThisMachine(command.directory) else { return self }
        let port = inventory.instance.metricsPort
        let responses = await agents.hosts.compactMap(agents.address).concurrentMap {
            await anonymousHTTP.send($0, port, SharedCAs.httpPath, isTLS: false)
        }
        var isChanged = false
        for case .success(let response) in responses where response.status == 200 {
            do { if try SharedCAs(command.directory).adopt(response.body) == .installed { isChanged = true } } catch {
                throw OperationError(error)
            }
        }
        guard isChanged else { return self }
        console.log("installed the CAs that have been rotated since")
        return try reloaded()
    }

    /// Observes the hosts of another cluster that this machine manages.
    func observe(_ other: StateDirectory, _ known: VerifiedRecord) async throws(OperationError) -> ClusterView {
        let file = InventoryFile(path: other.record, document: known.inventory)
        let environment = try Environment.ofOperator(file, other, interruption: interruption, confirmation: .prompt).environment
        return try await Coordinator(file.document, uid: known.uid, environment).reader.observe(.hosts)
    }

    /// A session with the inventory file, the CAs and the operator's certificates as they are now.
    func reloaded() throws(OperationError) -> OperatorSession {
        try OperatorSession(try command.reloaded(), interruption, anonymousHTTP: anonymousHTTP) { _ in memberHTTP }
    }
}

extension ClusterCommand {
    /// Opens a session, and runs the event loop until `act` returns an exit code.
    func run(_ act: @escaping Subcommand.ClusterHandler) -> Int32 {
        SSHRouter.shared.prepare()
        do {
            let (loop, interruption, log) = (try EventLoop(), InterruptHandler(), ProgressLog(inventory))
            let signals = try interruption.watch(loop, log)
            let session = try OperatorSession(self, interruption, anonymousHTTP: MemberHTTPClient(lazilyOn: loop, .none)) {
                MemberHTTPClient(lazilyOn: loop, $0.toMembers)
            }
            let waits = Task { await session.transport.pendingRequests.reportPeriodically(log) }
            let (result, mailbox) = (Outcome(loop), loop.mailbox)
            Task {
                let code = await Remedy.fileInUse.withValue(file.path) {
                    do throws(OperationError) { return try await act(self, session) } catch { return report(error) }
                }
                mailbox.post {
                    result.code = code
                    result.loop.stop()
                }
            }
            loop.run()
            withExtendedLifetime(signals) {}
            waits.cancel()
            session.memberHTTP.stop()
            session.anonymousHTTP.stop()
            return result.code
        } catch {
            return report(OperationError(error))
        }
    }

    // Sendable because it is only written and read on the loop's thread.
    private final class Outcome: @unchecked Sendable {
        let loop: EventLoop
        var code: Int32 = 1
        init(_ loop: EventLoop) { self.loop = loop }
    }
}
