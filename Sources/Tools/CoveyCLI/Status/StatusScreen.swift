// Prints reports: once, repeatedly in the same place of a terminal, or, without a terminal, one line per change.

import Glibc
import IO
import Inventory
import JSON
import Linux
import Operations
import Primitives
import Rules

// Used on the loop's thread only.
final class StatusScreen: @unchecked Sendable {
    private let loop: EventLoop
    private let options: StatusOptions
    private let isTerminal: Bool
    private var last: ClusterReport?
    private var lastFailure = ""
    private(set) var code: Int32 = 1

    init(_ loop: EventLoop, _ options: StatusOptions) {
        self.loop = loop
        self.options = options
        isTerminal = StandardStreams.isTerminal(STDOUT_FILENO)
    }

    /// Watching normally ends with a signal, so that is a success.
    func end() {
        code = 0
        loop.stop()
    }

    func show(_ result: Result<ClusterReport, OperationError>) {
        switch result {
        case .failure(let refused):
            code = CommandFailure.exitCode(refused.kind)
            if refused.text != lastFailure { TerminalOutput.problem(refused.text, of: "status") }
            lastFailure = refused.text
            last = nil
        case .success(let report):
            code = options.isDetailed ? report.detailedExitCode : report.exitCode
            lastFailure = ""
            let isSilent = options.isQuiet && code == 0 && !options.isWatching
            if !isSilent, !write(report) { loop.stop() }
            last = report
        }
        if !options.isWatching { loop.stop() }
    }

    /// False when the output is closed.
    private func write(_ report: ClusterReport) -> Bool {
        guard options.isWatching else {
            if options.asJSON { return TerminalOutput.document(PrettyJSON.text(report.json)) }
            return put(options.isQuiet ? report.brief : report.text)
        }
        if isTerminal && !options.asJSON { return put(report.text, over: "\u{1b}[H\u{1b}[2J") }
        let lines = report.changes(since: last)
        if lines.isEmpty { return true }
        if options.asJSON { return TerminalOutput.document(report.json.text() + "\n") }
        let time = UTCTime.clock(report.observed ?? Clock.wall())
        return put(lines.map { "\(time)  \($0)\n" }.joined())
    }

    /// `over`: control characters for the terminal. Those in `text` are escaped, because hosts supply parts of it.
    private func put(_ text: String, over prefix: String = "") -> Bool {
        StandardStreams.write(STDOUT_FILENO, Array((prefix + TerminalOutput.styled(text)).utf8))
    }
}
