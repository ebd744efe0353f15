// Turns the arguments and the environment of the process into a configuration, or into a text to print and an exit code. It reads
// at most one file, through a closure, and has no other side effects.

import CLI
import Compatibility
import Telemetry

package enum ServerCommandLine {
    /// A message that is logged once the logger has been set up.
    package struct StartupLogMessage: Sendable {
        package var level: LogLevel
        package var message: String
        package var fields: [(name: String, value: LogFieldValue)]
    }

    package enum ParseResult: Sendable {
        /// Printed on stdout; exit code 0.
        case print(String)
        /// Printed on stderr with usage information; exit code 2.
        case usageError(String)
        /// Printed on stderr as it is; exit code 1.
        case plainError(String)
        /// Logged; exit code 1. The last notice gives the reason.
        case refused([StartupLogMessage])
        case start(ServerConfiguration, OptionValues, [StartupLogMessage])
        /// The command `gateway` or `grpc-proxy`, and its arguments.
        case proxyCommand(String, [String])
    }

    package static func read(
        _ words: [String], program: String, environment: EnvironmentVariables,
        file: (String) -> Result<[UInt8], FileUnreadable>
    ) -> ParseResult {
        if let first = words.first, first == "gateway" || first == "grpc-proxy" {
            return .proxyCommand(first, Array(words.dropFirst()))
        }
        var notices = [StartupLogMessage(level: .info, message: "Running: ", fields: [("args", .texts([program] + words))])]
        var values = OptionValues(ServerOptions.all)
        let rest: [String]
        do throws(GoFlagParser.Failure) {
            rest = try GoFlagParser.parse(words, into: &values)
        } catch {
            if error == .help { return .print(help(program)) }
            return .usageError(error.description + "\n" + usage(program))
        }
        let level = CompatibilityVersion(
            named: values.isSet("compatibility-version")
                ? values.text("compatibility-version")
                : prefixes.compactMap { environment.value($0 + "_COMPATIBILITY_VERSION") }.first ?? "")
        if let level, level != .v3_5, values.isSet("v2-deprecation"), values.text("v2-deprecation") == "not-yet" {
            // An explicit version also applies that release's validation: "not-yet" would mean that the v2 API is still served.
            return .usageError(
                "invalid value \"not-yet\" for flag -v2-deprecation: invalid value \"not-yet\" (etcd \(level.name) has no v2 API: "
                    + "leave the flag out)\n" + usage(program))
        }
        if let stray = rest.first {
            return refused("\((level ?? .standard) == .v3_5 ? "'\(stray)'" : GoStrconv.quote(stray)) is not a valid flag", &notices)
        }
        if values.bool("version") { return .print(versionText(level ?? .standard)) }
        do throws(FatalConfigurationError) {
            let path = try configurationPath(values, environment)
            if path.isEmpty {
                values = try withEnvironment(values, environment, &notices)
            } else {
                let imports = try requestsImport(values, environment)
                values = try fromFile(path, file, &notices)
                if imports { values.set("import-etcd-data", .bool(true), from: .flag) }
            }
            notices += warnings(values)
            let configuration: ServerConfiguration
            do throws(ConfigurationError) {
                configuration = try ServerConfiguration(values)
                try configuration.verify(values)
            } catch { throw .refused(error.description) }
            return .start(configuration, values, notices)
        } catch {
            switch error {
            case .refused(let reason): return refused(reason, &notices)
            case .plain(let text): return .plainError(text)
            case .fatal(let message, let variable):
                notices.append(
                    StartupLogMessage(level: .fatal, message: message, fields: [("environment-variable", .text(variable))]))
                return .refused(notices)
            }
        }
    }

    /// Why a file could not be read, as an errno description such as `no such file or directory`.
    package struct FileUnreadable: Error, Sendable {
        package var reason: String
        package init(_ reason: String) { self.reason = reason }
    }

    private enum FatalConfigurationError: Error {
        case refused(String)
        case plain(String)
        case fatal(message: String, variable: String)
    }

    private static func refused(_ reason: String, _ notices: inout [StartupLogMessage]) -> ParseResult {
        notices.append(StartupLogMessage(level: .warn, message: "failed to verify flags", fields: [("error", .text(reason))]))
        if reason == ConfigurationError.advertiseClientURLs.description {
            notices.append(
                StartupLogMessage(level: .warn, message: "advertise client URLs are not set", fields: [("error", .text(reason))]))
        }
        return .refused(notices)
    }

    // MARK: Sources

    private static let prefixes = ["ETCD", "COVEY"]

    private static func configurationPath(
        _ values: OptionValues, _ environment: EnvironmentVariables
    ) throws(FatalConfigurationError) -> String {
        if !values.text("config-file").isEmpty { return values.text("config-file") }
        for prefix in prefixes {
            if let path = environment.value(prefix + "_CONFIG_FILE") { return path }
        }
        return ""
    }

    /// A configuration file replaces all flags and variables but this one, so that etcd's own file need not be edited for a migration.
    private static func requestsImport(_ given: OptionValues, _ environment: EnvironmentVariables) throws(FatalConfigurationError) -> Bool {
        var values = OptionValues(given.options.filter { $0.name == "import-etcd-data" })
        do { _ = try environment.apply(prefixes: prefixes, to: &values, longReasons: false) } catch { throw .refused(error.description) }
        return given.bool("import-etcd-data") || values.bool("import-etcd-data")
    }

    private static func withEnvironment(
        _ given: OptionValues, _ environment: EnvironmentVariables, _ notices: inout [StartupLogMessage]
    ) throws(FatalConfigurationError) -> OptionValues {
        var values = given
        var environment = environment
        for name in ["ETCD_VERSION", "COVEY_VERSION"] {
            guard let value = environment.value(name) else { continue }
            notices.append(
                StartupLogMessage(
                    level: .warn, message: "cannot set special environment variable",
                    fields: [("key", .text(name)), ("value", .text(value))]))
            environment.remove(name)
        }
        for name in ["ETCD_UNSUPPORTED_ARCH", "ETCD_VERIFY"] { environment.remove(name) }
        let applied: [EnvironmentVariables.LogMessage]
        do throws(EnvironmentVariables.Failure) {
            applied = try environment.apply(prefixes: prefixes, to: &values, longReasons: false)
        } catch {
            if case .shadowed(let variable) = error { throw .fatal(message: error.description, variable: variable) }
            throw .refused(error.description)
        }
        for notice in applied {
            switch notice {
            case .used(let name, let value):
                let isSecret = name.hasSuffix("_PASSWORD") || name.hasSuffix("_USER")
                notices.append(
                    StartupLogMessage(
                        level: .info, message: "recognized and used environment variable",
                        fields: [
                            ("variable-name", .text(name)), ("variable-value", isSecret ? .redacted : .text(value)),
                        ]))
            case .unrecognized(let name, let value):
                notices.append(
                    StartupLogMessage(
                        level: .warn, message: "unrecognized environment variable",
                        fields: [("environment-variable", .text("\(name)=\(value)"))]))
            }
        }
        return values
    }

    private static func fromFile(
        _ path: String, _ read: (String) -> Result<[UInt8], FileUnreadable>, _ notices: inout [StartupLogMessage]
    ) throws(FatalConfigurationError) -> OptionValues {
        let bytes: [UInt8]
        switch read(path) {
        case .success(let found): bytes = found
        case .failure(let error): throw .refused("open \(path): \(error.reason)")
        }
        do throws(ConfigurationFile.Failure) {
            let (values, unknown) = try ConfigurationFile.load(bytes)
            notices.insert(
                StartupLogMessage(
                    level: .info,
                    message:
                        "loaded server configuration, other configuration command line flags and environment variables "
                        + "will be ignored if provided", fields: [("path", .text(path))]), at: 0)
            if !unknown.isEmpty {
                notices.append(
                    StartupLogMessage(
                        level: .warn, message: "ignoring unknown keys in the configuration file",
                        fields: [("path", .text(path)), ("keys", .texts(unknown))]))
            }
            return values
        } catch {
            switch error {
            case .logged(let text): throw .refused(text)
            case .plain(let text): throw .plain(text)
            }
        }
    }

    /// Warnings about the configuration, logged before the server starts.
    private static func warnings(_ values: OptionValues) -> [StartupLogMessage] {
        var notices: [StartupLogMessage] = []
        func warn(_ message: String, _ fields: [(name: String, value: LogFieldValue)]) {
            notices.append(StartupLogMessage(level: .warn, message: message, fields: fields))
        }
        if values.text("data-dir").isEmpty {
            warn("'data-dir' was empty; using default", [("data-dir", .text(values.text("name") + ".etcd"))])
        }
        for option in values.options where values.isSet(option.name) {
            let new = ServerOptions.renamed.first { $0.old == option.name }?.new
            let gate = FeatureGates.known.first { $0.flag == option.name }
            if let replacement = new.map({ "--\($0)" }) ?? gate.map({ "--feature-gates=\($0.name)=true" }) {
                // Uses etcd's message where there is one. It names the release in which etcd drops the flag; Covey keeps accepting it.
                let isOf36 = option.name.hasPrefix("experimental-") && new != "backend-bbolt-freelist-type"
                warn(
                    isOf36
                        ? "--\(option.name) is deprecated in v3.6 and will be decommissioned in v3.7. Use '\(replacement)' instead."
                        : "flag has a newer spelling", [("flag", .text(option.name)), ("use", .text(replacement))])
            }
            if let words = ServerOptions.deprecated[option.name] { warn(words, []) }
            let isChanged = values[option.name] != option.defaultValue
            if isChanged, let note = ServerOptions.notes[new ?? option.name] ?? gate.flatMap({ FeatureGates.notes[$0.name] }) {
                warn("flag is accepted but has no effect", [("flag", .text(option.name)), ("reason", .text(note))])
            }
            if ServerOptions.ignored.contains(option.name) {
                warn(
                    "flag is accepted but has no effect",
                    [("flag", .text(option.name)), ("reason", "it belongs to releases before 3.4")])
            }
        }
        // An unparsable value was already rejected when the flags were parsed.
        let gates = (try? FeatureGates(values.text("feature-gates"))) ?? FeatureGates()
        for gate in FeatureGates.known where gates.isExplicitlySet(gate.name) && gates[gate.name] != gate.isOn {
            guard let note = FeatureGates.notes[gate.name] else { continue }
            warn("feature gate is accepted but has no effect", [("gate", .text(gate.name)), ("reason", .text(note))])
        }
        if values.source("auto-compaction-retention") == .file, !values.isSet("auto-compaction-mode"),
            Int(values.text("auto-compaction-retention")) ?? 0 > 0
        {
            warn("the file has no auto-compaction-mode, so history is compacted periodically; etcd 3.4 and 3.5 keep it in that case", [])
        }
        if values.integer("quota-backend-bytes") > 8 << 30 {
            warn(
                "quota exceeds the recommended maximum",
                [
                    ("quota-size-bytes", .integer(values.integer("quota-backend-bytes"))),
                    ("quota-maximum-size-bytes", .integer(8 << 30)),
                ])
        }
        if values.unsigned("max-request-bytes") > 10 << 20 {
            warn(
                "exceeded recommended request limit",
                [
                    ("max-request-bytes", .integer(values.unsigned("max-request-bytes"))),
                    ("recommended-request-bytes", .integer(10 << 20)),
                ])
        }
        return notices
    }

    // MARK: Texts

    private static func versionText(_ level: CompatibilityVersion) -> String {
        """
        etcd Version: \(level.release)
        Git SHA: covey-\(ReleaseVersion.covey)
        Go Version: none (Covey is written in Swift)
        Go OS/Arch: linux/\(ReleaseVersion.architecture)

        """
    }

    private static func usage(_ program: String) -> String {
        """
        Usage:

          \(program) [flags]
            Start a server.

          \(program) --version
            Show the version.

          \(program) -h | --help
            Describe all flags.

          \(program) --config-file FILE
            Read the configuration from a file; other flags and environment variables are then ignored.

        """
    }

    package static func help(_ program: String) -> String {
        GroupedFlagsHelpFormatter(heading: usage(program), options: ServerOptions.all).text
    }

    static func manual(_ program: String) -> String {
        ManPage(
            program: program, section: 8, summary: "serve etcd's API",
            description: "Starts a member of a cluster: a key-value store that etcd's clients and tools work with.",
            sections: [
                (
                    "EXIT STATUS",
                    "0 after help or version, or when the server ends on its own; 1 when the configuration or the start fails; "
                        + "2 for an invalid flag. On a signal, the server shuts down gracefully and then terminates with that signal."
                )
            ], environmentPrefix: "ETCD"
        ).text(ServerOptions.all)
    }
}
