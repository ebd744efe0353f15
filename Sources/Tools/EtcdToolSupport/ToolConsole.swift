// Writes a command's output. Results go to standard output, and all other messages to standard error. Invoked as etcdctl, the binary prints
// exactly etcdctl's texts; as `covey ctl` it adds colours, advice and progress.

import JSON
import Linux
import Primitives
import Telemetry

package struct ToolConsole: Sendable {
    /// Whether the binary was invoked as etcdctl or etcdutl, whose exact output scripts depend on.
    package let isEtcdctl: Bool
    private let colours: Bool

    package init(isEtcdctl: Bool, environment: [String: String]) {
        self.isEtcdctl = isEtcdctl
        let refused = environment["NO_COLOR"].map { !$0.isEmpty } ?? false
        colours = !isEtcdctl && !refused && environment["TERM"] != "dumb" && StandardStreams.isTerminal(2)
    }

    package func out(_ bytes: Bytes) { StandardStreams.write(1, bytes) }
    package func out(_ text: String) { out(Bytes(text.utf8)) }
    package func line(_ text: String) { out(text + "\n") }

    package func errorLine(_ text: String) { errorLine("", text) }

    /// `mark` is a trusted, possibly coloured prefix. `text` may come from a server, so its control characters are escaped.
    private func errorLine(_ mark: String, _ text: String) {
        StandardStreams.write(2, Bytes((mark + ControlCharacterEscaping.of(text) + "\n").utf8))
    }

    package func show(_ failure: ToolError) {
        guard !failure.message.isEmpty else { return }
        errorLine(colours ? "\u{1b}[31mError:\u{1b}[0m " : "Error: ", failure.message)
        guard !failure.advice.isEmpty else { return }
        if isEtcdctl {
            logLine("warn", failure.message, [("error", failure.advice)])
        } else {
            errorLine("  " + failure.advice)
        }
    }

    /// Prints a warning. The command continues.
    package func warn(_ message: String, _ fields: [(String, String)] = []) {
        if isEtcdctl { return logLine("warn", message, fields) }
        let details = fields.map { " \($0.0)=\($0.1)" }.joined()
        errorLine(colours ? "\u{1b}[33mWarning:\u{1b}[0m " : "Warning: ", message + details)
    }

    /// Writes a line of JSON like those that etcd's client library prints between the tool's own messages.
    package func logLine(_ level: String, _ message: String, _ fields: [(String, String)] = []) {
        var json = JSONWriter()
        json.beginObject()
        for (name, value) in [("level", level), ("ts", LogTimestampFormatter.text(Clock.wall())), ("msg", message)] + fields {
            json.name(name)
            json.string(value)
        }
        json.endObject()
        StandardStreams.write(2, json.bytes + [0x0a])
    }

    // MARK: Progress

    /// Redraws the progress line. Progress is shown only on a terminal, and not under etcdctl's name.
    package func progress(_ text: String) {
        guard showsProgress else { return }
        let width = StandardStreams.columns(2)
        StandardStreams.write(2, Bytes("\r\u{1b}[K\(text.prefix(max(1, width - 1)))".utf8))
    }

    package func endProgress() {
        if showsProgress { StandardStreams.write(2, Bytes("\r\u{1b}[K".utf8)) }
    }

    package var showsProgress: Bool { !isEtcdctl && StandardStreams.isTerminal(2) }
}
