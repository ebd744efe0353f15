// What happened to a cluster: changes of its health, its members and its leader, and operations. The events come from comparing
// observations, so a change that is undone between two of them is missed.

import JSON
import Primitives
import Rules

package struct EventTimeline: Sendable, Equatable {
    enum Severity: String { case info, good, warn, bad }

    struct Event: Sendable, Equatable {
        /// Seconds since 1970.
        var time: Int64
        /// An event is added only if its text differs from the last one with this subject.
        var subject: String
        var severity: Severity
        var text: String
    }

    static let eventsMax = 300
    private static let findingPrefix = "finding "

    /// In the order in which they were noticed.
    private(set) var events: [Event] = []

    package init() {}

    /// Skips invalid events, because the JSON may come from another host.
    init(_ json: JSONValue?) {
        events = (json?.array ?? []).suffix(Self.eventsMax).compactMap { event in
            guard let time = event["time"]?.int64, let subject = event["subject"]?.string, let text = event["text"]?.string,
                let severity = event["severity"]?.string.flatMap(Severity.init)
            else { return nil }
            return Event(time: time, subject: subject.reported, severity: severity, text: text.reported)
        }
    }

    var json: JSONValue {
        .array(
            events.map {
                .object([
                    .init("time", .number($0.time)), .init("subject", .string($0.subject)),
                    .init("severity", .string($0.severity.rawValue)), .init("text", .string($0.text)),
                ])
            })
    }

    mutating func record(_ report: ClusterReport, audit: [JSONValue], time: Int64) {
        recordOperations(audit)
        for row in report.rows {
            let (name, subject) = (row.host.name, "member " + row.host.name)
            switch row.isMember ? row.view?.health : nil {
            case .healthy?: add(time, subject, .good, row.role == "learner" ? "\(name) is a learner" : "\(name) is serving")
            case .unhealthy?: add(time, subject, .warn, "\(name) is not serving")
            case .down?: add(time, subject, .bad, "\(name) has stopped")
            case .unknown?: add(time, subject, .bad, "\(name) stopped answering")
            case nil: break
            }
        }
        let members = report.rows.filter(\.isMember).map(\.host.name).sorted().joined(separator: ", ")
        if report.level != .unknown { add(time, "members", .info, "The members are \(members)") }
        if let leader = report.leader { add(time, "leader", .info, "\(leader) is the leader, elected in term \(report.term)") }
        recordFindings(report.findings, time: time)
        let cause = report.findings.first.map { ", because of \($0.id.code.name)" + ($0.id.host.map { " on \($0)" } ?? "") } ?? ""
        add(time, "health", Severity(report.level), "The status is \(report.level.name)\(cause)")
        events = events.suffix(Self.eventsMax)
    }

    /// The text of a finding changes with its numbers, so it is recorded only when it begins.
    private mutating func recordFindings(_ findings: [Finding], time: Int64) {
        func subject(_ finding: Finding) -> String { "\(Self.findingPrefix)\(finding.id.code.name) \(finding.id.host ?? "*")" }
        let subjects = Set(events.map(\.subject).filter { $0.hasPrefix(Self.findingPrefix) })
        let open = subjects.sorted().compactMap(last).filter { $0.severity != .good }
        for event in open where !findings.map(subject).contains(event.subject) {
            add(time, event.subject, .good, "Resolved: \(event.text)")
        }
        for finding in findings where !open.contains(where: { $0.subject == subject(finding) }) {
            add(time, subject(finding), Severity(max(.degraded, finding.level)), finding.cause.text)
        }
    }

    /// The audit log also has the operations that began and ended between two observations. Each host has its own copy of a record.
    private mutating func recordOperations(_ audit: [JSONValue]) {
        for record in audit where record["phase"]?.string == "done" {
            guard let step = record["step"]?.string, step == "lock" || step == "unlock", let id = record["op"]?.string,
                let kind = record["kind"]?.string, let time = record["time"]?.int64, case let subject = "\(step) \(id)".reported,
                last(subject) == nil,
                // An event that was dropped for its age must not return.
                events.count < Self.eventsMax || time > events[0].time
            else { continue }
            if step == "lock" {
                let checks = record["overrides"]?.array?.compactMap(\.string) ?? []
                let title = ([kind] + SafetyCheckOverrides(checks: checks, reason: record["reason"]?.string ?? "").words).joined(
                    separator: " ")
                add(time, subject, .info, "Operation \"\(title)\" started by \(record["who"]?.string ?? "an unknown user")")
            } else {
                let state = record["result"]?.string?.prefix { $0 != "," } ?? "ended"
                add(time, subject, state == "done" ? .good : .warn, "Operation \"\(kind)\" \(state)")
            }
        }
    }

    private func last(_ subject: String) -> Event? { events.last { $0.subject == subject } }

    private mutating func add(_ time: Int64, _ subject: String, _ severity: Severity, _ text: String) {
        guard last(subject)?.text != text.reported else { return }
        events.append(Event(time: time, subject: subject, severity: severity, text: text.reported))
    }
}

extension EventTimeline.Severity {
    fileprivate init(_ level: ClusterReport.HealthLevel) { self = level == .healthy ? .good : level < .noQuorum ? .warn : .bad }
}
