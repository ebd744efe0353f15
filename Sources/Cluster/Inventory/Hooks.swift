// Commands that the user configures to run before or after the steps of an operation.

import CLI

package struct Hooks: Sendable, Equatable {
    package enum Event: String, Sendable, CaseIterable { case beforeStep, afterStep, onFailure }

    /// The executable and its arguments, or a command line for a shell.
    private var arguments: [Event: [String]] = [:]
    private var usesShell = false
    package private(set) var timeoutSeconds: Int64 = 30

    init(_ spec: ResolvedSetting) {
        for moment in Event.allCases { arguments[moment] = spec.texts("hooks.\(moment.rawValue)") }
        if let timeout = spec.integerIfAny("hooks.timeout") { timeoutSeconds = timeout / GoDuration.second }
        if case .flag(let value)? = spec.find("hooks.shell")?.content { usesShell = value }
    }

    package var isEmpty: Bool { Event.allCases.allSatisfy { command($0) == nil } }

    /// Nil if no hook is configured for this event.
    package func command(_ moment: Event) -> [String]? {
        guard let own = arguments[moment], !own.isEmpty else { return nil }
        return usesShell ? ["/bin/sh", "-c", own.joined(separator: " ")] : own
    }
}
