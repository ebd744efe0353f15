// Rejects arguments and options that would have no effect, because the user would not learn that they were ignored. For example,
// `covey decommission --dry-run` must not decommission a cluster.

import CLI

package struct UnusedOptionCheck: Sendable {
    private var options: [String]
    private var needs: String?
    private var not: String?

    /// These options have no effect without the other one.
    package static func requires(_ needed: String, _ options: String...) -> UnusedOptionCheck {
        UnusedOptionCheck(options: options, needs: needed)
    }
    /// These options have no effect together with the other one.
    package static func conflicts(_ other: String, _ options: String...) -> UnusedOptionCheck {
        UnusedOptionCheck(options: options, not: other)
    }

    private init(options: [String], needs: String? = nil, not: String? = nil) {
        self.options = options
        self.needs = needs
        self.not = not
    }

    func violation(_ values: OptionValues) -> String? {
        for option in options where values.isSet(option) {
            if let needs, !values.isSet(needs) { return "--\(option) has no effect without --\(needs)" }
            if let not, values.isSet(not) { return "--\(option) has no effect with --\(not)" }
        }
        return nil
    }

    /// Rules for all commands.
    static func commonViolation(_ command: ParsedCommand) -> String? {
        let values = command.values
        if let option = ["key", "prefix"].first(where: values.replaced.contains) {
            return "--\(option) can be given only once. Run the command once for each"
        }
        if values.option("override") != nil, values.isSet("reason"), !values.isSet("override") {
            return "--reason has no effect without --override"
        }
        if values.option("detailed-exitcode") != nil, values.option("dry-run") != nil, values.isSet("detailed-exitcode"),
            !values.bool("dry-run")
        {
            return "--detailed-exitcode has no effect without --dry-run"
        }
        return extraArguments(command)
    }

    /// Rejects more arguments than the usage line allows.
    private static func extraArguments(_ command: ParsedCommand) -> String? {
        let wanted = command.command.arguments
        let most = wanted.split(separator: " ").count
        guard command.arguments.count > most, !wanted.contains("...") else { return nil }
        let surplus = command.arguments.dropFirst(most).joined(separator: " ")
        return most == 0 ? "this command takes no arguments: \(surplus)" : "this command takes only \(wanted): \(surplus)"
    }
}
