// One cluster as the status page shows it. Health and advice come from the report of `covey status`, so the two cannot differ.

import AgentProtocol
import JSON
import Primitives
import Protobuf
import Rules

package struct StatusPageModel: Sendable, Equatable {
    package var report: ClusterReport
    package var rates: [String: MemberRates] = [:]
    /// The latest metrics of each member, which include its storage quota.
    package var counters: [String: MemberCounters] = [:]
    package var timeline = EventTimeline()
    /// The key prefixes with the most writes and growth in the last hour.
    package var prefixes: [TopPrefix] = []
    /// Why `prefixes` is empty.
    package private(set) var prefixesNotice: String?
    package var operation: AgentPB.Operation?
    /// The newest records of the audit logs, oldest first.
    package var audit: [JSONValue] = []
    /// What serves the page: `covey up` or the agent of a host.
    package var source: String
    /// The age of the last verified backup in seconds; nil when no backups are taken.
    package var backupAge: Int64?

    package static let auditMax = 200
    private static let auditShown = 12
    private static let stepsShown = 40
    private static let prefixesShown = 10

    package init(_ report: ClusterReport, source: String) {
        self.report = report
        self.source = source
    }

    /// Sets the per-prefix statistics. If etcd authentication is on, they are hidden from an anonymous page, even if its server can read
    /// them.
    package mutating func setPrefixes(from counts: [String: MemberCounters], isAnonymous: Bool) {
        var counts = counts
        if isAnonymous, counts.values.contains(where: \.isAuthEnabled) {
            for name in counts.keys { counts[name]?.prefixes = [:] }
        }
        prefixes = TopPrefix.busiest(counts)
        prefixesNotice = TopPrefix.notice(counts)
    }

    /// Parses the last lines of an audit log without verifying the hash chain; `covey op audit --verify` does that.
    package static func records(_ lines: [UInt8]) -> [JSONValue] { lines.split(separator: 0x0a).compactMap { AuditChain.read($0)?.json } }

    /// Merges the records of several hosts by time.
    package static func merged(_ logs: [[JSONValue]]) -> [JSONValue] {
        // Records of the same host keep their order even if their times are equal.
        logs.joined().enumerated().sorted { a, b in
            (a.element["time"]?.int64 ?? 0, a.offset) < (b.element["time"]?.int64 ?? 0, b.offset)
        }.map(\.element)
    }

    var json: JSONValue {
        var members: [JSONValue.Member] = [
            .init("source", .string(source)), .init("status", report.json),
            .init("rates", .object(rates.sorted { $0.key < $1.key }.map { .init($0.key, Self.json($0.value)) })),
            .init("quotas", .object(counters.sorted { $0.key < $1.key }.map { .init($0.key, Self.quota($0.value)) })),
            .init("timeline", timeline.json),
            .init("prefixes", .array(prefixes.prefix(Self.prefixesShown).map(\.json))),
            .init("audit", .array(audit.filter { $0["phase"]?.string != "intent" }.suffix(Self.auditShown).map(Self.record))),
        ]
        if let prefixesNotice { members.append(.init("prefixesNotice", .string(prefixesNotice))) }
        if let operation { members.append(.init("operation", json(operation))) }
        if let backupAge { members.append(.init("backupAge", .number(backupAge))) }
        return .object(members)
    }

    /// etcd compares the size of its file with the quota, and Covey the part that is in use.
    private static func quota(_ member: MemberCounters) -> JSONValue {
        .object([.init("bytes", .number(short(member.quotaBytes))), .init("countsFreePages", .bool(!member.isCovey))])
    }

    private static func json(_ rates: MemberRates) -> JSONValue {
        func number(_ value: Double?) -> JSONValue { value.map { .number(short($0)) } ?? .null }
        return .object([
            .init("writes", number(rates.writes)), .init("reads", number(rates.reads)), .init("writeTime", number(rates.writeTime)),
            .init("syncTime", number(rates.syncTime)), .init("memory", number(rates.memoryBytes)),
            .init("watchers", number(rates.watchers)),
        ])
    }

    /// The steps that this host knows of, each once with its current state.
    private func json(_ operation: AgentPB.Operation) -> JSONValue {
        var steps: [JSONValue] = []
        for record in audit where record["op"]?.string == operation.id {
            let same = steps.lastIndex { $0["step"] == record["step"] && $0["host"] == record["host"] && $0["phase"]?.string == "intent" }
            if let same { steps[same] = record } else { steps.append(record) }
        }
        let claim = audit.first { $0["op"]?.string == operation.id && $0["overrides"] != nil }
        return .object([
            .init("id", .string(operation.id)), .init("kind", .string(operation.kind)), .init("state", .string(operation.state)),
            .init("owner", .string(operation.owner)), .init("began", .number(operation.began)),
            .init("changed", .number(operation.changed)), .init("outcome", .string(operation.outcome)),
            .init("overrides", claim?["overrides"] ?? .array([])),
            .init("progress", operation.progress?.json ?? .null),
            .init("steps", .array(steps.suffix(Self.stepsShown).map(Self.record))),
        ])
    }

    /// Returns only the fields of an audit record that the page shows.
    private static func record(_ json: JSONValue) -> JSONValue {
        .object(["time", "host", "who", "from", "step", "phase", "result"].compactMap { name in json[name].map { .init(name, $0) } })
    }

    /// Rounds to three significant digits.
    static func short(_ value: Double) -> String {
        guard value.isFinite else { return "0" }
        if value == value.rounded(), abs(value) < 1e15 { return String(Int64(value)) }
        var scale = 1.0
        while abs(value) * scale < 100, scale < 1e9 { scale *= 10 }
        return "\((value * scale).rounded() / scale)"
    }
}

extension OperationStatus {
    fileprivate var json: JSONValue {
        let states: [AgentPB.SafetyResult.State: String] = [
            .passed: "passed", .informational: "informational", .overridden: "overridden", .refused: "refused", .waits: "waits",
        ]
        let results = checks.map { check -> JSONValue in
            let state = states[check.state] ?? "unknown"
            return .object([.init("name", .string(check.name)), .init("state", .string(state)), .init("details", .string(check.details))])
        }
        return .object([.init("step", .string(step)), .init("waiting", .string(waiting)), .init("checks", .array(results))])
    }
}
