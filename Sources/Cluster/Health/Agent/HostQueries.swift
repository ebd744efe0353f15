// Reports about the host.

import AgentProtocol
import Host
import IO
import JSON
import Protobuf
import Rules

enum DescribeQuery: AgentQuery {
    static let method = RPC.Agent.describe
    static let access = RequestAccess.hostsOfCluster

    static func respond(_ request: AgentPB.DescribeRequest, _ caller: Caller, _ agent: HostActor) async throws(AgentError)
        -> AgentPB.DescribeResponse
    {
        let directory = try await agent.run { host throws(AgentError) in
            try AgentProbeLimits(host.machine).check(request, by: caller.principal)
            return try host.checks.directoryToMeasure(request)
        }
        let diskSpeed: DiskSpeedTest.Outcome? = if let directory { await agent.diskSpeedTest.run(in: directory) } else { nil }
        return try await agent.run { host throws(AgentError) in
            if !request.engine.isEmpty { try host.files.checkConversion(to: request.engine) }
            var response = try host.checks.describe(request, diskSpeed: diskSpeed)
            if request.triesStart, !request.cluster.isEmpty {
                do throws(AgentError) { try host.files.checkNewMember() } catch {
                    // A member that runs is not affected.
                    let verdict: AgentPB.Check.Verdict = try host.machine.unit().mainProcess > 0 ? .warn : .fail
                    let evidence = "no new or migrated member could start: \(error.message)"
                    response.checks.append(AgentPB.Check(name: "server.settings", verdict: verdict, evidence: evidence))
                }
            }
            if !request.cluster.isEmpty, let count = host.measurements.replacedLibraries {
                response.checks.append(host.checks.libraries(count))
            }
            return response
        }
    }
}

enum ObserveQuery: AgentQuery {
    static let method = RPC.Agent.observe
    static let access = RequestAccess.hostsOfClusterIfKnown

    static func respond(_ request: AgentPB.ObserveRequest, _ caller: Caller, _ agent: HostActor) async throws(AgentError)
        -> AgentPB.ObserveResponse
    {
        if request.acceptsRecent, request.inventory.isEmpty, var seen = agent.recent.host(at: agent.runtime.monotonic) {
            seen.wallClock = Int64(clamping: agent.runtime.wall)
            return seen
        }
        let seen = try await agent.run { host throws(AgentError) in try host.observe(against: request.inventory) }
        if request.inventory.isEmpty { agent.recent.record(seen, at: agent.runtime.monotonic) }
        return seen
    }
}

enum LogQuery: AgentQuery {
    static let method = RPC.Agent.getLog
    static let access = RequestAccess.operators

    static func respond(_ request: AgentPB.Empty, _ caller: Caller, _ agent: HostActor) async throws(AgentError) -> AgentPB.Document {
        try await agent.run { host throws(AgentError) in
            let machine = host.machine
            let unit = machine.paths.agent.instance.unit
            let entries = try machine.perform {
                try machine.backend.recentLog(machine.cluster, agent: unit.hasSuffix(".service") ? unit : unit + ".service")
            }
            return AgentPB.Document(.array(entries.map(\.json)))
        }
    }
}

enum QuarantineQuery: AgentQuery {
    static let method = RPC.Agent.listQuarantine
    static let access = RequestAccess.operators

    static func respond(_ request: AgentPB.Empty, _ caller: Caller, _ agent: HostActor) async throws(AgentError)
        -> AgentPB.ListQuarantineResponse
    {
        try await agent.run { host throws(AgentError) in AgentPB.ListQuarantineResponse(entries: try Quarantine(host.machine).entries()) }
    }
}
