// move-leader, alarm, defrag, downgrade.

import CLI
import CoveyClient
import EtcdToolSupport
import Linux
import Primitives
import Protobuf

enum MaintenanceCommands {
    static func moveLeader(_ invocation: CtlInvocation) async throws(ToolError) {
        let word = try invocation.singleArgument("move-leader command needs 1 argument")
        let target: UInt64
        do { target = try GoStrconv.parseUInt(word, base: 16) } catch {
            throw .arguments(NumberArguments.errorMessage("ParseUint", word, error))
        }
        let session = try await CtlSession(invocation)
        let options = session.options
        for endpoint in session.settings.endpoints {
            var there = options
            there.endpoint = endpoint
            let status = try await orFail { () async throws(ClientError) in
                try await session.client.maintenance.status(StatusRequest(), there)
            }
            guard let id = status.header?.memberId, id == status.leader else { continue }
            let response = try await orFail { () async throws(ClientError) in
                try await session.client.maintenance.moveLeader(MoveLeaderRequest(targetID: target), there)
            }
            return try await session.show(.moveLeader(leader: id, target: target, response))
        }
        let list = session.settings.endpoints.joined(separator: " ")
        throw .arguments("no leader endpoint given at [\(list)]")
    }

    // MARK: Alarms

    static func listAlarms(_ invocation: CtlInvocation) async throws(ToolError) {
        try invocation.requireNoArguments("alarm list command accepts no arguments")
        let session = try await CtlSession(invocation)
        let response = try await orFail { () async throws(ClientError) in
            try await session.client.maintenance.alarm(AlarmRequest(action: .get), session.options)
        }
        try await session.show(.alarms(response))
    }

    /// Each active alarm is cleared separately.
    static func disarmAlarms(_ invocation: CtlInvocation) async throws(ToolError) {
        try invocation.requireNoArguments("alarm disarm command accepts no arguments")
        let session = try await CtlSession(invocation)
        let options = session.options
        var disarmed = AlarmResponse()
        let up = try await orFail { () async throws(ClientError) in
            try await session.client.maintenance.alarm(AlarmRequest(action: .get), options)
        }
        for alarm in up.alarms {
            let request = AlarmRequest(action: .deactivate, memberID: alarm.memberID, alarm: alarm.alarm)
            disarmed.alarms += try await orFail { () async throws(ClientError) in
                try await session.client.maintenance.alarm(request, options)
            }.alarms
        }
        try await session.show(.alarms(disarmed))
    }

    // MARK: Defragmentation

    static func defragment(_ invocation: CtlInvocation) async throws(ToolError) {
        if !invocation.values.text("data-dir").isEmpty {
            invocation.console.errorLine(
                "Use `etcdutl defrag` instead. The --data-dir is going to be decomissioned in v3.6.\n")
            throw ToolError(.error, "this tool does not open data directories; use `covey util defrag` on a stopped member")
        }
        let session = try await CtlSession(invocation)
        var failed = false
        for endpoint in try await EndpointCommands.endpoints(session) {
            let start = Clock.monotonic()
            do {
                _ = try await session.client.maintenance.defragment(
                    DefragmentRequest(), session.options(to: endpoint))
                let took = GoDuration.format(Int64(Clock.monotonic() - start))
                let showsDurations = await session.conventions(session.options(to: endpoint)).showsDurations
                session.console.line("Finished defragmenting etcd member[\(endpoint)]" + (showsDurations ? ". took \(took)" : ""))
            } catch {
                failed = true
                let took = GoDuration.format(Int64(Clock.monotonic() - start))
                // The member did not respond, so do not request its version.
                let showsDurations = ReleaseOutputConventions.of(await session.member.known ?? .standard).showsDurations
                session.console.failed("defragment etcd member[\(endpoint)]" + (showsDurations ? ". took \(took)." : ""), error)
            }
        }
        if failed { throw ToolError(code: ToolError.ExitCode.error.rawValue) }
    }

    // MARK: Downgrade

    static func downgrade(
        _ invocation: CtlInvocation, _ verb: String, _ action: DowngradeRequest.DowngradeAction
    ) async throws(ToolError) {
        var request = DowngradeRequest(action: action)
        if action != .cancel {
            guard let version = invocation.arguments.first else { throw .arguments("TARGET_VERSION not provided") }
            guard invocation.arguments.count == 1 else { throw .arguments("too many arguments") }
            request.version = version
        }
        let session = try await CtlSession(invocation)
        let response = try await orFail { [request] () async throws(ClientError) in
            try await session.client.maintenance.downgrade(request, session.options)
        }
        try await session.show(.downgrade(verb: verb, response))
    }
}
