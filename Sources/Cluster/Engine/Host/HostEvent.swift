// The events that an agent logs to the journal or the terminal, each with its ID (`journalctl MESSAGE_ID=`, explained in
// `Units/catalog`), level, text and fields.

import Advice
import AgentProtocol
import IO
import Linux
import Rules
import Systemd

package enum HostEvent: Sendable {
    /// The levels have the same numbers as in syslog.
    enum Level: Int { case critical = 2, error, warning, notice, information }

    case ready(address: String, supervisor: String)
    case stepDone(AgentPB.StepHeader, _ step: String, evidence: String)
    case stepFailed(AgentPB.StepHeader, _ step: String, reason: String)
    /// A server was not started because it would have run on another member's data, or on none.
    case startRefused(_ reason: String)
    case recordsRecovered(in: String)
    case unitsReloaded(by: String)
    case leaderMoved(_ outcome: String, _ reason: String)

    /// The record has retired the member, so its server was stopped.
    case serverRetired

    case finding(HealthTracker.Change)
    case driftFound(_ text: String)
    case driftResolved(_ text: String)

    case fileRefused(_ line: String)
    case reconcileStatus(_ text: String, isFailure: Bool)
    case fileNeedsOperator(_ text: String)
    case maintenance(_ text: String, isFailure: Bool)

    case certificatesRenewed(_ evidence: String)
    case certificatesNotRenewed(_ reason: String)
    case identityRenewed(serial: String)

    fileprivate struct Message {
        var id: String
        var level: Level
        /// The text for a journal with messages of many hosts and clusters.
        var text: String
        /// The shorter text for hosts without a journal.
        var line: String
        var fields: [(name: String, value: String)] = []

        init(_ id: String, _ level: Level, _ text: String, line: String = "", _ fields: [(name: String, value: String)] = []) {
            (self.id, self.level, self.text, self.line, self.fields) = (id, level, text, line, fields)
        }
    }

    fileprivate func message(on host: String, of cluster: String) -> Message {
        func line(_ text: String) -> String { "\(UTCTime.clock(Clock.wall()))  \(cluster.isEmpty ? "" : cluster + "  ")\(text)" }
        func here(_ id: String, _ level: Level, _ text: String) -> Message {
            Message(id, level, "\(cluster) on \(host): \(text)", line: line(text))
        }
        func whole(_ id: String, _ level: Level, _ text: String) -> Message { Message(id, level, text, line: "covey agent: " + text) }
        switch self {
        case .ready(let address, let supervisor):
            return Message(
                JournalMessageID.agentReady, .information, "agent of \(host) ready on \(address)",
                line: "covey agent: \(host) listening on \(address), supervisor: \(supervisor)")
        case .stepDone(let header, let step, let evidence): return Self.step(header, step, "done", evidence, line)
        case .stepFailed(let header, let step, let reason): return Self.step(header, step, "failed", reason, line)
        case .startRefused(let reason): return Message(JournalMessageID.identityGuard, .critical, "server start refused: \(reason)")
        case .recordsRecovered(let directory):
            return whole(
                JournalMessageID.recordsRecovered, .warning,
                "the cluster record of \(cluster) was missing from \(directory); it was restored from the configuration on \(host)")
        case .unitsReloaded(let supervisor):
            return whole(
                JournalMessageID.unitsRead, .notice,
                "\(cluster): reloaded \(supervisor) because the unit files had changed on disk")
        case .leaderMoved(let outcome, let reason):
            return whole(JournalMessageID.leaderMoved, .warning, "\(cluster) on \(host) \(outcome); \(reason)")
        case .serverRetired:
            return whole(
                JournalMessageID.succeeded, .warning,
                "\(host) is no longer a member of \(cluster): its server was stopped and masked. To rejoin: \(Remedy.apply)")
        case .maintenance(let text, let isFailure): return here(JournalMessageID.maintenance, isFailure ? .warning : .notice, text)
        case .finding(.began(let finding)):
            let text = "\(finding.level.name): \(finding.headline(file: Remedy.defaultFile))"
            return Message(
                JournalMessageID.findingBegan, Level(finding.level), "\(cluster) is \(text)", line: line(text), Self.fields(finding))
        case .finding(.ended(let finding)):
            let text = "resolved: \(finding.cause.text)"
            return Message(JournalMessageID.findingEnded, .notice, "\(cluster): \(text)", line: line(text), Self.fields(finding))
        case .finding(.superseded(let finding)):
            let text = "superseded by another finding: \(finding.cause.text)"
            return Message(JournalMessageID.findingEnded, .notice, "\(cluster): \(text)", line: line(text), Self.fields(finding))
        case .driftFound(let text): return here(JournalMessageID.hostDiffers, .warning, text)
        case .driftResolved(let text): return here(JournalMessageID.hostDiffers, .notice, "resolved: " + text)
        case .fileRefused(let text): return Message(JournalMessageID.inventoryFileRefused, .warning, text, line: line(text))
        case .reconcileStatus(let text, let isFailure):
            return Message(JournalMessageID.reconcileStatus, isFailure ? .warning : .notice, text, line: line(text))
        case .fileNeedsOperator(let text): return Message(JournalMessageID.convergenceNeedsOperator, .warning, text, line: line(text))
        case .certificatesRenewed(let evidence):
            return Message(
                JournalMessageID.certificatesRenewed, .notice, "certificates of \(cluster) renewed: \(evidence)",
                line: line("certificates renewed: \(evidence)"), [("COVEY_RESULT", "done")])
        case .certificatesNotRenewed(let reason):
            return Message(
                JournalMessageID.certificatesNotRenewed, .warning, "certificates of \(cluster) were not renewed: \(reason)",
                line: line("certificates were not renewed: \(reason)"), [("COVEY_RESULT", "failed")])
        case .identityRenewed(let serial):
            return Message(
                JournalMessageID.identityRenewed, .notice, "agent certificate of \(host) renewed: now serving serial \(serial)",
                line: line("agent certificate renewed: now serving serial \(serial)"), [("COVEY_RESULT", "done")])

        }
    }

    /// The catalog's texts use these, so none but the subject may be empty.
    private static func fields(_ finding: Finding) -> [(name: String, value: String)] {
        let consequences = finding.consequences.map { $0.line(file: Remedy.defaultFile) }
        let remedy = finding.remedies.first?.description ?? finding.repair.map { "none is needed, because \($0)" }
        return [
            ("COVEY_CODE", finding.id.code.name), ("COVEY_SUBJECT", finding.id.host ?? ""), ("COVEY_LEVEL", finding.level.name),
            ("COVEY_CONSEQUENCES", consequences.isEmpty ? "none so far" : consequences.joined(separator: "; ")),
            ("COVEY_REMEDY", remedy ?? Remedy.show(.diagnosis).description),
            ("COVEY_SINCE", finding.since.map { UTCTime.stamp($0) + " UTC" } ?? "now"),
        ]
    }

    private static func step(
        _ header: AgentPB.StepHeader, _ name: String, _ result: String, _ evidence: String, _ line: (String) -> String
    ) -> Message {
        let text = "op \(header.operation) \(name): \(result)\(evidence.isEmpty ? "" : ", \(evidence)")"
        let isDone = result == "done"
        return Message(
            isDone ? JournalMessageID.stepDone : JournalMessageID.stepFailed, isDone ? .information : .warning, text, line: line(text),
            [
                ("COVEY_OP", header.operation), ("COVEY_STEP", name), ("COVEY_RESULT", result),
                ("COVEY_EPOCH", String(header.ballot?.epoch ?? 0)),
            ])
    }
}

package protocol EventLog: Sendable {
    /// `cluster` is empty when the event concerns none.
    func record(_ event: HostEvent, on host: String, of cluster: String)
    /// For an error that no event describes.
    func warn(_ text: String)
}

/// Logs to the journal, and to the terminal where there is none.
package struct JournalEventLog: EventLog {
    package init() {}

    package func record(_ event: HostEvent, on host: String, of cluster: String) {
        let message = event.message(on: host, of: cluster)
        if !message.line.isEmpty { TerminalOutput.withoutJournal(message.line + "\n") }
        JournalRecord.send(
            message.text, id: message.id, priority: message.level.rawValue,
            fields: [("COVEY_CLUSTER", cluster), ("COVEY_MEMBER", host)] + message.fields)
    }

    package func warn(_ text: String) { TerminalOutput.error("covey agent: \(text)\n") }
}

extension HostEvent.Level {
    fileprivate init(_ level: ClusterReport.HealthLevel) {
        switch level {
        case .healthy: self = .notice
        case .degraded: self = .warning
        case .atRisk, .unknown: self = .error
        case .noQuorum: self = .critical
        }
    }
}

/// The permanent ids of the events, for `journalctl MESSAGE_ID=` and the catalog.
enum JournalMessageID {
    static let stepDone = "7d3c0b5a2f8e4c0f9a5d1e6b4c2f7a10"
    static let stepFailed = "7d3c0b5a2f8e4c0f9a5d1e6b4c2f7a11"
    static let recordsRecovered = "c2f1a9d47be04b6e8a35d90e6f7b1c48"
    static let identityGuard = "7d3c0b5a2f8e4c0f9a5d1e6b4c2f7a12"
    static let agentReady = "7d3c0b5a2f8e4c0f9a5d1e6b4c2f7a13"
    static let unitsRead = "7d3c0b5a2f8e4c0f9a5d1e6b4c2f7a15"
    static let leaderMoved = "7d3c0b5a2f8e4c0f9a5d1e6b4c2f7a16"
    static let findingBegan = "7d3c0b5a2f8e4c0f9a5d1e6b4c2f7a17"
    static let findingEnded = "7d3c0b5a2f8e4c0f9a5d1e6b4c2f7a19"
    static let succeeded = "6f0c2f4f1d5b4f0e9a7c3b8d2e1f4a61"
    static let hostDiffers = "7d3c0b5a2f8e4c0f9a5d1e6b4c2f7a18"
    static let inventoryFileRefused = "5e1d70c94b3a4d1f8c26a0f7e9b31c01"
    static let reconcileStatus = "5e1d70c94b3a4d1f8c26a0f7e9b31c02"
    static let convergenceNeedsOperator = "5e1d70c94b3a4d1f8c26a0f7e9b31c03"
    static let maintenance = "5e1d70c94b3a4d1f8c26a0f7e9b31c04"
    static let certificatesRenewed = "b1f4d6a07c3e4f52a9c81e0d35f7a202"
    static let certificatesNotRenewed = "b1f4d6a07c3e4f52a9c81e0d35f7a203"
    static let identityRenewed = "b1f4d6a07c3e4f52a9c81e0d35f7a206"
}
