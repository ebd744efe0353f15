// What programs read. With `-o json` each command prints one document on standard output, and everything for people on standard error.
// A command that has nothing of its own to say in JSON says how it ended:
//
//     {"schemaVersion": 1, "command": "pause", "exitCode": 3, "problem": "no agent answers"}
//
// `SubcommandTree` sees to that for all commands, wrong usage included.

import AgentAPI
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

    /// `text`: JSON, a line of it where one document follows the other. False when nobody reads them any more.
    @discardableResult
    package static func document(_ text: String) -> Bool {
        hasDocument.set()
        return write(ControlCharacterEscaping.of(text), to: STDOUT_FILENO)
    }

    package static func json(_ members: KeyValuePairs<String, JSONValue>) {
        document(.object([.init("schemaVersion", .number(1))] + members.map { .init($0.key, $0.value) }))
    }

    /// Why a command cannot do what it was called for. People read it at once, programs at the end. `command`: empty when the text
    /// begins with the place of the mistake in a file.
    package static func problem(_ text: String, of command: String = "") {
        lastProblem.withLock { $0 = text }
        error(command.isEmpty ? "\(text)\n" : "covey \(command): \(text)\n")
    }

    /// The end of a command, for programs that were given no other document.
    static func end(_ command: String, _ code: Int32) {
        guard isJSONMode.isSet, !hasDocument.isSet else { return }
        let problem = code == 0 ? "" : lastProblem.withLock { $0 }
        json(["command": .string(command), "exitCode": .number(code), "problem": .string(problem)])
    }
}

extension OptionValues {
    package var asJSON: Bool { option("output") != nil && text("output") == "json" }
}
