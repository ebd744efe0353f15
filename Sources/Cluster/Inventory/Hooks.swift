// Commands that the user configures to run before or after the steps of an operation.

import CLI

package struct Hooks: Sendable, Equatable {
    package enum Moment: String, Sendable, CaseIterable { case beforeStep, afterStep, onFailure }

    /// The executable and its arguments, or a command line for a shell.
    private var words: [Moment: [String]] = [:]
    private var usesShell = false
    package private(set) var timeoutSeconds: Int64 = 30

    init(_ spec: Resolved) {
        for moment in Moment.allCases { words[moment] = spec.texts("hooks.\(moment.rawValue)") }
        if let timeout = spec.integerIfAny("hooks.timeout") { timeoutSeconds = timeout / GoDuration.second }
        if case .flag(let value)? = spec.find("hooks.shell")?.content { usesShell = value }
    }

    package var isEmpty: Bool { Moment.allCases.allSatisfy { command($0) == nil } }

    /// Nil if no hook is configured for this event.
    package func command(_ moment: Moment) -> [String]? {
        guard let own = words[moment], !own.isEmpty else { return nil }
        return usesShell ? ["/bin/sh", "-c", own.joined(separator: " ")] : own
    }
}
