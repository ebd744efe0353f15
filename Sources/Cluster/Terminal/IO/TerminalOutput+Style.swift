// Colour and width, for output that goes to a terminal.

import Glibc
import Linux
import Primitives
import Rules

extension TerminalOutput {
    private static let usesColour = AtomicFlag()
    /// Select Graphic Rendition codes: green, yellow, red.
    private static let colours: [Substring: Int] = [
        "HEALTHY": 32, "PASS": 32, "DEGRADED": 33, "WARN": 33, "AT-RISK": 31, "NO-QUORUM": 31, "UNKNOWN": 31, "FAIL": 31,
    ]
    /// These count only as a whole cell of a table.
    private static let cellColours: [Substring: Int] = ["ok": 32, "unknown": 33, "down": 31, "expired": 31]

    static func adaptToTerminal() {
        guard StandardStreams.isTerminal(STDOUT_FILENO), !isJSONMode.isSet else { return }
        TextTable.widthMax.store(StandardStreams.columns(STDOUT_FILENO), ordering: .relaxed)
        usesColour.set(ProcessEnvironment["NO_COLOR"] == nil && ProcessEnvironment["TERM"] != "dumb")
    }

    /// Escapes the text's own control characters. On a terminal, the titles of tables are bold and verdicts have a colour.
    package static func styled(_ text: String) -> String {
        let plain = ControlCharacterEscaping.of(text)
        guard usesColour.isSet else { return plain }
        func paint(_ text: Substring, _ code: Int?) -> String { code.map { "\u{1b}[\($0)m\(text)\u{1b}[0m" } ?? String(text) }
        return plain.split(separator: "\n", omittingEmptySubsequences: false).map { line in
            let words = line.split(separator: " ", omittingEmptySubsequences: false)
            if line.first?.isUppercase == true, line.contains("  "), !line.contains(where: \.isLowercase), colours[words[0]] == nil {
                return paint(line, 1)
            }
            return words.indices.map { index in
                let isCell = index > 0 && words[index - 1].isEmpty && words.dropFirst(index + 1).first?.isEmpty != false
                // A count of zero is no finding.
                let code = words.dropFirst(index + 1).first == "0" ? nil : colours[words[index]]
                return paint(words[index], code ?? (isCell ? cellColours[words[index]] : nil))
            }.joined(separator: " ")
        }.joined(separator: "\n")
    }
}
