// Machine-readable output. With `-o json` each command prints one document on standard output, and everything else on standard error. A
// command without a document of its own reports how it ended:
//
//     {"schemaVersion": 1, "command": "pause", "exitCode": 3, "problem": "no agent is reachable"}
//
// `SubcommandTree` ensures this for all commands, including usage errors.

import CLI
import Glibc
import Inventory
import JSON
import Linux
import Primitives

extension TerminalOutput {
    /// Set for a command that was called with `-o json`.
    package static let isJSONMode = AtomicFlag()
    private static let hasDocument = AtomicFlag()
    private static let lastProblem = Mutex("")

    package static let option = Option(
        "output", .text, default: "table", shorthand: "o", "Output format: table or json.", choices: ["table", "json"],
        check: { ["table", "json"].contains($0) ? nil : "must be table or json" })

    package static func document(_ json: JSONValue) { document(PrettyJSON.text(json)) }

    /// `text` is JSON, on one line if documents are streamed. False if the reader has gone away.
    @discardableResult
    package static func document(_ text: String) -> Bool {
        hasDocument.set()
        return write(ControlCharacterEscaping.of(text), to: STDOUT_FILENO)
    }

    package static func json(_ members: KeyValuePairs<String, JSONValue>) {
        document(.object([.init("schemaVersion", .number(1))] + members.map { .init($0.key, $0.value) }))
    }

    /// Prints why a command failed, and keeps the text for the final JSON document. `command` is empty if the text begins with a
    /// position in a file.
    package static func problem(_ text: String, of command: String = "") {
        lastProblem.withLock { $0 = text }
        error(command.isEmpty ? "\(text)\n" : "covey \(command): \(text)\n")
    }

    package static var hasReportedProblem: Bool { lastProblem.withLock { !$0.isEmpty } }

    /// Prints the final JSON document, unless the command has printed its own.
    static func end(_ command: String, _ code: Int32) {
        guard isJSONMode.isSet, !hasDocument.isSet else { return }
        let problem = code == 0 ? "" : lastProblem.withLock { $0 }
        json(["command": .string(command), "exitCode": .number(code), "problem": .string(problem)])
    }
}

extension OptionValues {
    package var asJSON: Bool { option("output") != nil && text("output") == "json" }
}
