// `covey support-bundle`: writes what a bug report needs to one JSON file. Fields are selected one by one. Hooks, URLs, the fields of log
// entries, and the arguments and results of operations are left out, because they can quote a key or a secret.

import Advice
import AgentProtocol
import CLI
import Compatibility
import IO
import Inventory
import JSON
import Linux
import Operations
import Protobuf
import Rules

extension Subcommand {
    static let supportBundle = Subcommand.onCluster(
        Command(
            "support-bundle", CommonOptions.inventory, "gather what a bug report needs",
            description: """
                Writes versions, settings, findings, checks, recent steps and logs, and metrics to one JSON file. It has host
                names and addresses, but no keys, values or secrets. It needs no quorum.
                """,
            options: CommonOptions.standard + [Option("output-file", .text, default: "covey-support.json", "The file to write.")])
    ) { command, session throws(OperationError) in
        let (view, path) = (await session.reader.observe(.full), command.values.text("output-file"))
        let bundle = await SupportBundle(session: session, view: view).json(checks: await Doctor(file: command.file).checks(session, view))
        do { try FileSystem.write(Array(PrettyJSON.text(bundle).utf8), to: path, mode: 0o600) } catch { throw OperationError(error) }
        let missing = view.unreachable.keys.sorted()
        if command.values.asJSON { TerminalOutput.json(["file": .string(path), "unreachable": .array(missing.map { .string($0) })]) }
        if !missing.isEmpty { TerminalOutput.error("nothing was gathered from unreachable hosts: \(missing.joined(separator: ", "))\n") }
        TerminalOutput.data("wrote \(path); it has host names and addresses, but no keys, values or secrets\n")
        return 0
    }
}

private func object(_ members: KeyValuePairs<String, JSONValue>) -> JSONValue { .object(members.map { .init($0.key, $0.value) }) }

private struct SupportBundle: Sendable {
    let session: OperatorSession
    let view: ClusterView

    /// The settings whose text is included, by their last component. Numbers and flags always are.
    private static let textSettings: Set = [
        "name", "uid", "supervisor", "engine", "version", "zone", "role", "mode", "retention", "renewal", "minVersion", "level", "schedule",
        "dataDir", "walDir", "windows", "defrag", "reboot", "autoReplace", "finalize", "format", "apiVersion", "kind",
    ]
    /// The checks whose evidence is included, by the start of their name.
    private static let checksWithEvidence = ["network.", "clock.", "os.", "port.", "disk.space", "disk.fdatasync", "disk.filesystem"]

    func json(checks: [(host: String, check: AgentPB.Check)]) async -> JSONValue {
        let inventory = view.record?.inventory.inventory ?? session.inventory
        let report = ClusterReport(source: session.coordinator.source, view, file: Remedy.defaultFile, now: session.runtime.wall)
        let hosts = await session.agents.hosts.concurrentMap { JSONValue.Member($0, await host($0)) }
        let operation = view.operation.map {
            object(["id": .string($0.id), "kind": .string($0.kind), "state": .string($0.state), "began": .number($0.began)])
        }
        let results = checks.map { host, check in
            object([
                "host": .string(host), "name": .string(check.name),
                "verdict": .string(check.verdict == .pass ? "pass" : check.verdict == .warn ? "warn" : "fail"),
                "evidence": Self.checksWithEvidence.contains { check.name.hasPrefix($0) } ? .string(check.evidence) : .null,
            ])
        }
        let status = ["level", "clusterID", "generation", "voters", "votersHealthy", "tolerance", "leader", "term", "revision"]
        return object([
            "schemaVersion": .number(1), "version": .string(ReleaseVersion.covey), "time": .number(session.runtime.now),
            "status": Self.select(status, of: report.json), "operation": operation ?? .null,
            "findings": .array((report.json["findings"]?.array ?? []).map { Self.select(["code", "host", "level"], of: $0) }),
            "inventory": Self.settings(inventory.resolved, name: ""), "checks": .array(results), "hosts": .object(hosts),
        ])
    }

    private static func select(_ names: [String], of json: JSONValue) -> JSONValue { .object(names.map { .init($0, json[$0] ?? .null) }) }

    private static func settings(_ setting: ResolvedSetting, name: String) -> JSONValue {
        switch setting.content {
        case .record(let members), .table(let members):
            .object(members.filter { !$0.value.isAbsent }.map { .init($0.name, settings($0.value, name: $0.name)) })
        case .list(let values): .array(values.map { settings($0, name: name) })
        case .text(let text): .string(textSettings.contains(name) ? text : "(withheld)")
        case .absent, .flag, .integer, .size, .duration, .fraction: .string(setting.shown)
        }
    }

    /// A part that cannot be read is replaced by the reason.
    private func part(_ read: () async throws -> JSONValue) async -> JSONValue {
        do { return try await read() } catch { return object(["error": .string("\(error)".reported)]) }
    }

    private func host(_ name: String) async -> JSONValue {
        guard let seen = view.agents[name] else { return object(["error": .string(view.unreachable[name] ?? "it was not contacted")]) }
        let agents = session.agents
        let system = await part {
            let (facts, clock) = try await agents.describe(name, binary: nil, session.runtime)
            return object([
                "agent": .string(facts.version), "kernel": .string(facts.kernel.reported), "clockOffsetNanoseconds": .number(clock.offset),
            ])
        }
        let steps = await part {
            .array(try await agents.recentSteps(on: name).map { Self.select(["time", "op", "epoch", "step", "phase"], of: $0) })
        }
        let metrics = await part {
            guard view.members[name] != nil else { return .null }
            let lines = PublicMemberMetrics.filter(try await agents.memberPage("/metrics", of: name)).split(separator: 0x0a)
            return .array(lines.filter { $0.first != UInt8(ascii: "#") }.map { .string(String(decoding: $0, as: UTF8.self)) })
        }
        let log = await part { try await agents.document(RPC.Agent.getLog, AgentPB.Empty(), of: name) }
        let unit = seen.unit.map {
            object([
                "state": .string($0.active), "restarts": .number($0.restarts), "exitStatus": .number($0.exitStatus),
                "exitSignal": .number($0.exitSignal),
            ])
        }
        return object([
            "address": .string(seen.address), "system": system, "engine": .string(seen.engine), "release": .string(seen.runningRelease),
            "unit": unit ?? .null, "member": view.members[name].map(Self.member) ?? .null,
            "recordSequence": view.records[name].map { .number($0.content.sequence) } ?? .null,
            "diskFree": .number(seen.diskFree), "diskSize": .number(seen.diskSize),
            "certificatesExpire": .object(seen.certificates.map { .init($0.name, .number($0.notAfter)) }), "steps": steps,
            "metrics": metrics, "log": log,
        ])
    }

    private static func member(_ member: MemberView) -> JSONValue {
        guard let facts = member.facts else { return object(["health": .string(member.health.text)]) }
        return object([
            "health": .string(member.health.text), "id": .string(String(facts.memberID, radix: 16)), "isLearner": .bool(facts.isLearner),
            "term": .number(facts.term), "raftIndex": .number(facts.raftIndex), "appliedIndex": .number(facts.appliedIndex),
            "alarms": member.alarms.map { .array($0.map { .string($0) }) } ?? .null,
        ])
    }
}
