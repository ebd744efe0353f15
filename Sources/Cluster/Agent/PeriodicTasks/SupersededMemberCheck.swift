// Stops members of an old incarnation of the cluster. A host that was away during a recovery or restore comes back with such a
// member, and two of them could form a majority and serve. The agent therefore asks the other agents, above all when it starts, and
// stops its member if an operator has signed that its incarnation was replaced. The data is kept; `covey apply` sets it aside and
// brings the host back.

import AgentAPI
import Certificates
import Crypto
import GRPC
import Host
import Inventory
import JSON
import Linux
import Operations
import Planner
import Protobuf
import Systemd
import Telemetry

final class SupersededMemberCheck: PeriodicTask {
    private let service: AgentService
    private let directories: AgentPaths
    /// For each cluster: how often the others were asked, and when last.
    private let lastQueries = Mutex<[String: (count: Int, at: Int64)]>([:])

    init(service: AgentService, directories: AgentPaths) {
        self.service = service
        self.directories = directories
    }

    struct Job: Sendable {
        var cluster: String
        var inventory: Inventory
        var token: String
        var others: [String]
    }

    /// Seconds from one question to the next: often after a start, seldom when all has been well for a while.
    static func pause(after requests: Int) -> Int64 { min(30, 1 << min(5, Int64(requests))) }

    func due(_ hostState: HostState) -> [(key: String, job: Job)] {
        hostState.clusters.compactMap { cluster in
            // The steps report records that cannot be read.
            guard let ledger = try? hostState.ledger(cluster), ledger.state == .active, let inventory = hostState.storedInventory(cluster),
                ledger.members.contains(where: { $0.name == hostState.host.name }), let unit = try? hostState.backend.state(cluster),
                !unit.isMasked
            else { return nil }
            guard isDue(cluster, hostState.now) else { return nil }
            let others = inventory.hosts.map(\.name).filter { $0 != hostState.host.name }
            return (cluster, Job(cluster: cluster, inventory: inventory, token: ledger.token, others: others))
        }
    }

    private func isDue(_ cluster: String, _ now: Int64) -> Bool {
        lastQueries.withLock { queries in
            let last = queries[cluster] ?? (count: 0, at: 0)
            guard now >= last.at + Self.pause(after: last.count) else { return false }
            queries[cluster] = (last.count + 1, now)
            return true
        }
    }

    func perform(_ job: Job) async {
        // Without an identity nobody can be asked; this is reported elsewhere.
        guard let agents = try? AgentClient(job.inventory, CallerIdentity.toAgents(directories)) else { return }
        defer { agents.client.close() }
        let responses = await job.others.concurrentMap { host -> JSONValue? in
            let request = CommandRequest(
                IncarnationHistoryRequest(), header: AgentPB.StepHeader(cluster: job.cluster, step: IncarnationHistoryRequest.name))
            // A host that does not answer tells nothing; one that has just started is slow to answer.
            let response: CommandResponse? = try? await agents.call(
                host, CommandRequest<IncarnationHistoryRequest>.method, request, seconds: 15, isStep: false)
            return response?.facts
        }
        let predecessors = responses.flatMap { $0?.array ?? [] }.compactMap { Ledger.PreviousIncarnation($0) }
        guard let successor = predecessors.first(where: { $0.token == job.token }) else { return }
        await service.host { hostState in hostState.stopIfSuperseded(job.cluster, job.token, successor) }
    }
}

extension HostState {
    fileprivate func stopIfSuperseded(_ cluster: String, _ token: String, _ successor: Ledger.PreviousIncarnation) {
        // Without the authority no signature can be checked.
        guard let ca = try? Certificate.load(directories.ca), (try? ledger(cluster))?.token == token,
            let signer = ClusterIncarnationRecord.verifiedSigner(successor, cluster: cluster, ca: ca),
            let revoked = fileErrors.reporting(else: nil, { try self.cluster(cluster).revocations.all() }),
            !revoked.contains(where: { $0.serial == signer })
        else { return }
        do throws(SupervisorError) { try self.cluster(cluster).server.stopAndMask() } catch {
            return TerminalOutput.error("covey agent: \(cluster): \(error)\n")
        }
        HostEvent.supersededMemberStopped.emit(on: host.name, of: cluster)
    }
}
