// The `covey server` command. Exit codes: 0 after a normal stop, 1 if the server could not start or hit a fatal error, 2 for invalid flags,
// 78 if an operator must intervene (systemd then does not restart it). After a signal, the process terminates with that signal.

import CLI
import Glibc
import Linux
import Primitives
import Replica
import Telemetry

package enum ServerCommand {
    /// The options, for manual pages and completion.
    package static var options: [Option] { ServerOptions.all }
    package static func manual(_ name: String) -> String { ServerCommandLine.manual(name) }

    /// `runProxy` runs the subcommands `gateway` and `grpc-proxy`, given the arguments and the name of the command.
    package static func run(
        _ words: [String], calledAs program: String, runProxy: ([String], String) -> Int32, takeOver: @escaping EtcdDataImporter
    ) -> Int32 {
        if let code = check(words, calledAs: program) { return code }
        let outcome = ServerCommandLine.read(
            words, program: program, environment: EnvironmentVariables(lines: ProcessControl.environment()), file: readFile)
        switch outcome {
        case .print(let text):
            ProcessControl.write(text, to: STDOUT_FILENO)
            return 0
        case .usageError(let text):
            ProcessControl.write(text, to: STDERR_FILENO)
            return 2
        case .plainError(let text):
            ProcessControl.write(text + "\n", to: STDERR_FILENO)
            return 1
        case .refused(let notices):
            let logger = (try? LogSettings().open()) ?? .silent
            for notice in notices { logger.log(notice.level, notice.message, list: notice.fields) }
            return 1
        case .proxyCommand(let name, let words): return runProxy([name] + words, program)
        case .start(var configuration, let values, var notices):
            if let host = Socket.defaultHost(), configuration.adoptDefaultHost(host, values) {
                notices.append(.init(level: .info, message: "detected default host for advertise", fields: [("host", .text(host))]))
            }
            return start(configuration, notices, takeOver)
        }
    }

    /// Handles `--check-config`, which validates a configuration before it is used, for example one written for etcd. Returns nil without
    /// that flag. Unlike at startup, an unknown setting is an error.
    private static func check(_ words: [String], calledAs program: String) -> Int32? {
        guard words.contains(where: isCheckConfigFlag) else { return nil }
        var unknown: [String] = []
        let outcome = ServerCommandLine.read(
            words.filter { !isCheckConfigFlag($0) }, program: program,
            environment: EnvironmentVariables(lines: ProcessControl.environment()),
            file: { path in
                let result = readFile(path)
                // A parse error is ignored here; `ServerCommandLine.read` reports it.
                if case .success(let bytes) = result { unknown = (try? ConfigurationFile.load(bytes))?.unknownKeys ?? [] }
                return result
            })
        if let first = unknown.first {
            ProcessControl.write("there is no setting \(first)\n", to: STDOUT_FILENO)
            return 1
        }
        // Always printed on standard output, because it is the result of the command.
        let reason = reason(outcome)
        ProcessControl.write((reason ?? "the configuration is good") + "\n", to: STDOUT_FILENO)
        return reason == nil ? 0 : 1
    }

    private static func isCheckConfigFlag(_ word: String) -> Bool {
        let (flag, text) = ("check-config", word.drop { $0 == "-" })
        return word.hasPrefix("-") && (text == flag || text == flag + "=true")
    }

    /// Why a server would not start with this configuration file, including unknown settings; nil when the file is good.
    package static func refusal(ofFile bytes: [UInt8]) -> String? {
        // If the file cannot be parsed at all, it is refused below with the reason.
        if let unknown = (try? ConfigurationFile.load(bytes))?.unknownKeys.first { return "there is no setting \(unknown)" }
        let none = EnvironmentVariables(lines: [])
        return reason(
            ServerCommandLine.read(
                ["--config-file=server.yaml"], program: "covey server", environment: none, file: { _ in .success(bytes) }))
    }

    private static func reason(_ outcome: ServerCommandLine.ParseResult) -> String? {
        switch outcome {
        case .start, .print, .proxyCommand: return nil
        case .usageError(let text), .plainError(let text): return text
        case .refused(let notices):
            guard let last = notices.last, case .text(let reason)? = last.fields.first(where: { $0.name == "error" })?.value else {
                return notices.last?.message ?? "it is refused"
            }
            return reason
        }
    }

    static func readFile(_ path: String) -> Result<[UInt8], ServerCommandLine.FileUnreadable> {
        do throws(SystemError) { return .success(try FileSystem.read(path)) } catch {
            return .failure(ServerCommandLine.FileUnreadable(error.reason.lowercased()))
        }
    }

    /// Writes a line to stderr.
    package static func printError(_ text: String) { ProcessControl.printError(text) }

    private static func start(
        _ configuration: ServerConfiguration, _ notices: [ServerCommandLine.StartupLogMessage], _ takeOver: @escaping EtcdDataImporter
    ) -> Int32 {
        let logger: Logger
        do throws(SystemError) { logger = try configuration.log.open() } catch {
            ProcessControl.write("cannot open the log: \(error)\n", to: STDERR_FILENO)
            return 1
        }
        defer { logger.finish() }
        for notice in notices { logger.log(notice.level, notice.message, list: notice.fields) }
        do throws(ConfigurationError) { try configuration.verifyStart() } catch {
            logger.warn("failed to start etcd", ["error": .error(error)])
            logger.log(.fatal, .startFailed, list: [("error", .error(error))])
            return 1
        }
        if let side = configuration.listenerWithZeroCertificateValidity {
            let error = "selfSignedCertValidity is invalid,it should be greater than 0"
            logger.warn("cannot generate cert", ["error": .text(error)])
            logger.log(.fatal, "failed to get \(side) self-signed certs", list: [("error", .text(error))])
            return 1
        }
        do throws(FailpointSyntaxError) {
            if let text = ProcessControl.variable("COVEY_FAILPOINTS") { try Failpoint.arm(text) }
        } catch {
            logger.log(.error, .invalidConfiguration, list: [("error", .text("COVEY_FAILPOINTS: \(error)"))])
            return 1
        }
        let loop: EventLoop
        do throws(SystemError) { loop = try EventLoop() } catch {
            logger.log(.error, .invalidConfiguration, list: [("error", .error(error))])
            return 1
        }
        let running = RunningServer(configuration, loop, logger, arguments: CommandLine.arguments, takeOver: takeOver)
        guard running.start() else { return max(1, running.exitCode) }
        loop.run()
        if running.storeIntegrity.needsReexec {
            logger.finish()
            StoreDamageHandler.reexecute()
        }
        if let signal = running.endedBySignal, getpid() != 1 {
            logger.finish()
            ProcessControl.terminateWithSignal(signal)
        }
        return running.exitCode
    }
}
