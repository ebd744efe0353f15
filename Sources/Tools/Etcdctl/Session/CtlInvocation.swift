// One invocation of `covey ctl`: its parsed arguments, its environment and its console.

import CLI
import EtcdToolSupport
import Linux
import Primitives
import Protobuf

struct CtlInvocation: Sendable {
    var parsed: ParsedCommand
    let help: CtlHelp
    let environment: EnvironmentVariables
    let console: ToolConsole
    let signals: StopSignalWaiter?

    var root: Command { help.root }
    var release: EmulatedRelease { help.release }
    var arguments: [String] { parsed.arguments }
    var values: OptionValues { parsed.values }

    /// Returns the only argument, or throws if there is not exactly one.
    func singleArgument(_ refusal: String) throws(ToolError) -> String {
        guard arguments.count == 1 else { throw .arguments(refusal) }
        return arguments[0]
    }

    func requireNoArguments(_ refusal: String) throws(ToolError) {
        guard arguments.isEmpty else { throw .arguments(refusal) }
    }

    /// Sets global options from the environment. Giving both a variable and its flag is an error.
    mutating func readEnvironment() throws(ToolError) {
        var globals = root.inheritedOptions(along: parsed.path)
        if parsed.path == ["watch"] { globals += [Option("watch-key"), Option("watch-range-end")] }
        var fromEnvironment = OptionValues(globals)
        for option in globals where values.isSet(option.name) {
            fromEnvironment.set(option.name, values[option.name], from: .flag)
        }
        let notices: [EnvironmentVariables.LogMessage]
        do {
            notices = try environment.apply(prefixes: ["ETCDCTL"], to: &fromEnvironment, longReasons: true)
        } catch {
            guard console.isEtcdctl, case .shadowed(let variable) = error else {
                throw ToolError(.error, shown(error))
            }
            console.logLine("fatal", error.description, [("environment-variable", variable)])
            throw ToolError(code: ToolError.ExitCode.error.rawValue)
        }
        for option in globals where values.option(option.name) != nil && fromEnvironment.isSet(option.name) {
            parsed.values.set(option.name, fromEnvironment[option.name], from: fromEnvironment.source(option.name))
        }
        for case .unrecognized(let name, let value) in notices {
            console.warn("unrecognized environment variable", [("environment-variable", "\(name)=\(value)")])
        }
        if values.bool("debug") { showSettings(globals) }
    }

    private func shown(_ failure: EnvironmentVariables.Failure) -> String {
        guard case .shadowed(let variable) = failure else { return failure.description }
        return "both \(variable) and its flag are given; unset the variable or leave out the flag"
    }

    private func showSettings(_ globals: [Option]) {
        let shown = globals.filter { values.option($0.name) != nil && !$0.hidden && $0.name != "cluster" }
        for option in shown.sorted(by: { $0.name < $1.name }) {
            console.errorLine("\(option.variable(prefix: "ETCDCTL"))=\(Self.redacting(values.formatted(option.name), of: option.name))")
        }
    }

    private static func redacting(_ value: String, of option: String) -> String {
        let mask = "******"
        switch option {
        case "password", "auth-jwt-token": return value.isEmpty ? value : mask
        case "user": return value.firstIndex(of: ":").map { value[...$0] + mask } ?? value
        default: return value
        }
    }

    func duration(_ name: String) -> Duration { .nanoseconds(values.duration(name)) }

    /// The requested output format, which is validated before any request is sent.
    func style() throws(ToolError) -> OutputStyle {
        guard let format = OutputFormat(rawValue: values.text("write-out")) else {
            throw ToolError(.badFeature, "unsupported output format")
        }
        return OutputStyle(format, hex: values.bool("hex"))
    }
}

extension Option {
    /// A hidden placeholder option, so that its environment variable is not reported as unrecognized.
    fileprivate init(_ name: String) { self.init(name, .text, "", hidden: true) }
}
