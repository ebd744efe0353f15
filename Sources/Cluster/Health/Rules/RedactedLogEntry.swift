// A log entry for a support bundle. The server puts keys, users and addresses in the fields of its messages, so those are dropped. The
// agent and the backup worker write free text, which can quote a target or an operator, so only the agent's IDs and codes are kept.

import JSON

package struct RedactedLogEntry: Sendable, Equatable {
    package enum Source: String, Sendable { case server, agent, backupWorker, systemd }

    /// For each source.
    package static let countMax = 200
    private static let agentFields = ["COVEY_CODE", "COVEY_SUBJECT", "COVEY_LEVEL", "COVEY_OP", "COVEY_STEP", "COVEY_RESULT"]
    package static let journalFields = ["MESSAGE", "MESSAGE_ID", "PRIORITY", "_TRANSPORT"] + agentFields
    private static let withheld = "(withheld)"

    private let source: Source
    /// Microseconds since 1970; 0 if unknown.
    package let time: UInt64
    private let priority: String
    private let id: String
    package let text: String

    package init(_ source: Source, time: UInt64, journalFields fields: [String: String]) {
        self.source = source
        self.time = time
        priority = fields["PRIORITY"] ?? ""
        id = fields["MESSAGE_ID"] ?? ""
        let message = fields["MESSAGE"] ?? ""
        let codes = Self.agentFields.compactMap { fields[$0] }.joined(separator: " ")
        text =
            switch source {
            case .systemd: message
            case .server where fields["_TRANSPORT"] == "journal": Self.withoutFields(message)
            case .server: Self(serverLine: message).text
            case .agent, .backupWorker: Self.backtrace(message) ?? (codes.isEmpty ? Self.withheld : codes)
            }
    }

    /// For a line that the server has written to standard error.
    package init(serverLine line: String) {
        // Other lines than JSON come from a crash.
        let json = try? JSONValue(parsing: line)
        source = .server
        time = 0
        priority = json?["level"]?.string ?? ""
        id = ""
        let message = json?["msg"]?.string.map { [json?["ts"]?.string, Self.withoutFields($0)].compactMap(\.self).joined(separator: " ") }
        text = message ?? Self.backtrace(line) ?? Self.withheld
    }

    private static func backtrace(_ line: String) -> String? {
        line.firstMatch(of: #/covey \S+ crashed with signal \d+; backtrace:[ 0-9a-fx?]*/#).map { String($0.output) }
    }

    private static func withoutFields(_ message: String) -> String {
        if let text = (try? JSONValue(parsing: message))?["msg"]?.string { return withoutFields(text) }
        return String(message[..<(message.firstMatch(of: #/ \S+=|"/#)?.range.lowerBound ?? message.endIndex)])
    }

    package var json: JSONValue {
        .object([
            .init("source", .string(source.rawValue)), .init("time", time == 0 ? .null : .number(time)),
            .init("priority", .string(priority)), .init("id", .string(id)), .init("text", .string(text)),
        ])
    }
}
