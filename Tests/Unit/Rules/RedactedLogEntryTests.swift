// What a support bundle keeps of a log entry.

import Testing

@testable import Rules

@Suite struct RedactedLogEntryTests {
    private static let crash = "covey 1a2b3c crashed with signal 11; backtrace: 0x1f 0x2e"

    private static let cases: [(source: RedactedLogEntry.Source, fields: [String: String], text: String)] = [
        (.server, ["_TRANSPORT": "journal", "MESSAGE": "request took too long key=/secret took=1s"], "request took too long"),
        (.server, ["_TRANSPORT": "journal", "MESSAGE": #"{"msg":"added a user","user-name":"secret"}"#], "added a user"),
        (.server, ["_TRANSPORT": "journal", "MESSAGE": #"over the quota of "/secret""#], "over the quota of "),
        (.server, ["_TRANSPORT": "stdout", "MESSAGE": "Fatal error: secret"], "(withheld)"),
        (.server, ["_TRANSPORT": "stdout", "MESSAGE": crash], crash),
        (.agent, ["MESSAGE": "paused: secret", "COVEY_CODE": "disk.full", "COVEY_SUBJECT": "kv2"], "disk.full kv2"),
        (.agent, ["MESSAGE": crash], crash), (.backupWorker, ["MESSAGE": "sftp://secret@host failed"], "(withheld)"),
    ]

    @Test func `fields and free text are dropped, and backtraces are kept`() {
        for (source, fields, text) in Self.cases { #expect(RedactedLogEntry(source, time: 1, journalFields: fields).text == text) }
    }
}
