// The steps that start, stop and configure servers, and that put an inventory into effect.

import Advice
import AgentProtocol
import BackupModel
import Inventory
import Protobuf
import Rules

package struct HostSteps: Sendable {
    private let operation: OpenOperation

    package init(_ operation: OpenOperation) { self.operation = operation }

    package func control(_ hosts: [String], _ actions: [AgentPB.ControlRequest.Action], seconds: Int = 30) async throws(OperationError) {
        try await hosts.concurrently { host in
            try await operation.step("control", on: host, RPC.Agent.control, seconds: seconds) {
                AgentPB.ControlRequest(header: $0, actions: actions)
            }
        }
    }

    package func start(_ hosts: [String]) async throws(OperationError) {
        try await control(hosts, [.unmask, .enable, .start], seconds: 90)
    }

    /// Stops the servers, and masks them so that not even a reboot starts them.
    package func stop(_ hosts: [String]) async throws(OperationError) {
        try await control(hosts, [.stop, .disable, .mask], seconds: 90)
        for host in hosts {
            try await operation.wait(seconds: 95, "\(host) has not stopped") {
                ["inactive", "failed"].contains(await operation.unit(of: host)?.active)
            }
        }
    }

    /// The time at which a new timeline begins, which orders it among the others. Backups have the times of the hosts, so the clock of
    /// the operator's machine does not count.
    package func startOfTimeline(on host: String) async throws(OperationError) -> Int64 {
        let now = try await operation.agents.observe(host, policy: .repeatable).wallClock / 1_000_000_000
        // The predecessor may have begun while the hosts' clocks were ahead.
        return max(now, (operation.record.membership?.bootstrapped ?? 0).bounded + 1)
    }

    /// Stops a server that is no current member, and quarantines its data.
    package func clear(_ host: String, reason: String) async throws(OperationError) {
        let report = try await operation.agents.observe(host, policy: .repeatable)
        if let data = report.data, report.hasData, operation.record.owner(of: data, on: host) == .currentMember { return }
        try await stop([host])
        let response = try await operation.step("quarantine", on: host, RPC.Agent.quarantine) {
            AgentPB.QuarantineRequest(header: $0, label: reason)
        }
        if response.isChanged { operation.console.log(host, "data quarantined: \(response.evidence.reported)") }
    }

    /// Like `clear`, for a host that is to get a new member.
    func clearForNewMember(_ host: String) async throws(OperationError) {
        do throws(OperationError) { try await clear(host, reason: "returned") } catch var error {
            let spare = operation.inventory.hosts.first { $0.role != .voter }?.name ?? "NEW-HOST"
            let replacement = Remedy.replace(host: host, with: spare).command(file: operation.coordinator.file)
            error.text += "\nIf \(host) cannot be repaired, abort the operation, and then run: \(replacement)"
            throw error
        }
    }

    /// Like `clear`, for a host that the operation can do without. Its server is retired by the record in any case.
    func clearIfPossible(_ host: String, reason: String) async throws(OperationError) {
        guard operation.record.allows(.quarantine(host: host)) else { return }
        do throws(OperationError) { try await clear(host, reason: reason) } catch {
            if operation.runtime.isInterrupted { throw error }
            operation.console.log(host, "its data was left in place: \(error.text). The next \(Remedy.apply) quarantines it")
        }
    }

    package func render(_ hosts: [String]) async throws(OperationError) {
        try await hosts.concurrently { host in
            try await operation.step("render", on: host, RPC.Agent.render, seconds: 30) { AgentPB.RenderRequest(header: $0) }
        }
    }

    /// Puts the operation's inventory into effect: in the record, and in the files of every reachable host.
    package func publish() async throws(OperationError) {
        let mayRevoke = operation.environment.signatures.principal.isOperator
        let discarded = mayRevoke ? operation.record.certificatesOfHosts(absentFrom: operation.inventory) : []
        try await operation.commit { [now = operation.runtime.now] record in
            if !discarded.isEmpty { record.revoke(discarded, now: now) }
            let former = Set(record.hosts.map(\.name))
            record.putTargetIntoEffect()
            if mayRevoke { record.agents.remove(former.subtracting(record.hosts.map(\.name))) }
            record.membership?.adopt(record.target.inventory)
            record.membership?.isClosed = false
            record.joining = []
        }
        for holder in Set(discarded.map { $0.holder(in: operation.inventory) }).sorted() {
            operation.console.log("\(holder) is no longer in the inventory, so its certificates were revoked")
        }
        if !discarded.isEmpty, operation.inventory.backup != nil {
            operation.console.log("! a former machine can still write to the backup targets. Erase its disk, or replace their credentials")
        }
        if !discarded.isEmpty, operation.inventory.engine.binary != nil {
            operation.console.log("! etcd keeps the connections that a former machine has open. To end them: \(Remedy.restart(host: nil))")
        }
        operation.coordinator.noteIfFileIsCurrent()
        try await endMigrationIfComplete()
        let hosts = await configurable(operation.inventory.hosts.map(\.name))
        try await render(hosts.filter(operation.voters.contains))
        // A spare has no server, so nothing depends on its files.
        let spares = hosts.filter { !operation.voters.contains($0) }
        for (host, result) in zip(spares, await spares.concurrentResults { try await render([$0]) }) {
            if case .failure(let error) = result { operation.console.log(host, "its files were not updated: \(error.text)") }
        }
    }

    /// A migration also ends when the last member of the other engine is replaced.
    func endMigrationIfComplete() async throws(OperationError) {
        guard operation.record.membership?.isMigrating == true, operation.environment.signatures.principal.isOperator else { return }
        let (view, engine) = (await operation.observe(.hosts), operation.record.inventory.inventory.engine.name)
        guard operation.voters.allSatisfy({ view.agents[$0]?.engine == engine }) else { return }
        try await operation.commit { $0.membership?.isMigrating = false }
    }

    /// Those of the hosts whose files can be rendered now. A member of another engine keeps its files until it is migrated.
    func configurable(_ hosts: [String]) async -> [String] {
        let view = await operation.observe(.hosts)
        let others = view.membersOfOtherEngine(than: operation.inventory)
        return hosts.filter { view.agents[$0]?.recordProblem.isEmpty == true && !others.contains($0) }
    }

    /// Makes a call through the member on `host`.
    func changeCluster(
        _ action: AgentPB.ChangeClusterRequest.Action, _ step: String, on host: String, id: UInt64 = 0, url: String = "", format: Int64 = 0,
        seconds: Int = 20
    ) async throws(OperationError) {
        try await operation.step(
            step, on: host, RPC.Agent.changeCluster, seconds: seconds, policy: .once, changesHost: action != .testWrite
        ) {
            AgentPB.ChangeClusterRequest(header: $0, action: action, memberId: id, peerUrl: url, storageFormat: format)
        }
    }

    package func waitUntilHealthy(_ host: String, seconds: Int = 120) async throws(OperationError) {
        var member: MemberView?
        // The first member of a restored cluster has nobody to differ from, so waiting would not end the alarm.
        var hasInheritedAlarm: Bool {
            operation.record.membership?.isClosed == true && operation.voters == [host]
                && member?.facts?.errors.contains { $0.contains("alarm:CORRUPT") } == true
        }
        try await operation.wait(seconds: operation.storeTimeout(seconds: seconds), "\(host) is not healthy", of: host) {
            member = await operation.coordinator.reader.probeMembers([host]).members[host]
            // With client certificates, a refusal is temporary. But external ones may need a password, which restored data may lack.
            let isRestored = operation.inventory.clientCA.externalDirectory != nil && operation.record.membership?.isClosed == true
            let isRefusalFinal = operation.inventory.clientCA.isNone || isRestored && operation.voters == [host]
            return member?.isHealthy == true || member?.isLoginRefused == true && isRefusalFinal || hasInheritedAlarm
        }
        guard member?.isHealthy != true else { return }
        if hasInheritedAlarm {
            throw OperationError(
                .stopped,
                text: "this data has the CORRUPT alarm of its former cluster, so it may be from a member that differed from the others.\n"
                    + "To use it nevertheless, run this, and resume the operation: "
                    + Remedy.client(.disarmAlarms).command(file: operation.coordinator.file)
                    + "\nOtherwise abort the operation, and restore an earlier backup")
        }
        throw OperationError(
            .stopped, text: "the data on \(host) has authentication enabled. \(MemberView.loginAdvice(operation.inventory.name))")
    }

    /// Sends a file in chunks, from where an earlier attempt stopped. With `holder`, it is the release of that name on that host.
    func upload(_ path: String, of holder: String? = nil, sha256: String, size: UInt64, from start: UInt64, to host: String)
        async throws(OperationError)
    {
        func read(at offset: UInt64) async throws(OperationError) -> [UInt8] {
            guard let holder else { return try operation.environment.files.readChunk(path, at: offset) }
            let request = AgentPB.ReadReleaseRequest(release: path, offset: offset)
            return (try await operation.agents.call(holder, RPC.Agent.readRelease, request) as AgentPB.ReadReleaseResponse).data
        }
        var (offset, reporter) = (start, WaitReporter(since: operation.runtime.monotonic))
        // One attempt for each of the smallest chunks, and more for those that are lost.
        for _ in 0..<4 * (size >> 17 + 2) where offset < size {
            try operation.runtime.checkInterruption(before: "completing the upload of \(path) to \(host)")
            let (at, data) = (offset, try await read(at: offset))
            offset = try await operation.step(
                "upload", on: host, RPC.Agent.uploadRelease, returning: AgentPB.UploadReleaseResponse.self, seconds: 30, changesHost: false
            ) { AgentPB.UploadReleaseRequest(header: $0, sha256: sha256, offset: at, data: data) }.received
            if let line = reporter.line("uploaded \(TransferProgress(offset, of: size))", at: operation.runtime.monotonic) {
                operation.console.log(host, line)
            }
        }
        guard offset >= size else { throw OperationError(text: "the upload of \(path) to \(host) is not making progress") }
    }
}
