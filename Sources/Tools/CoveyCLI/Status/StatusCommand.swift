// `covey status`: shows the health of a cluster and of each member. The exit code is the health level.

import Advice
import CLI
import IO
import Inventory
import Linux
import Operations
import Rules

extension Subcommand {
    static let status = Subcommand.local(
        Command(
            "status", CommonOptions.inventory, "show the members of a cluster and their health",
            description: """
                Membership is read from the cluster record. If the inventory differs, the output shows what to change in it.
                Exit codes: 0 HEALTHY, 11 DEGRADED, 12 AT-RISK, 13 NO-QUORUM, 14 UNKNOWN, 3 no such cluster;
                with --detailed-exitcode, 10 for a healthy cluster that differs from its inventory.
                """,
            options: [
                CommonOptions.localFile, CommonOptions.state,
                Option("detailed-exitcode", .bool, "Exit code 10 when a healthy cluster differs from its inventory."),
                Option(
                    "watch", .bool, shorthand: "w",
                    "Repeat until Ctrl-C: redraw the screen, or print a line for each change when piped."),
                Option("quiet", .bool, shorthand: "q", "Print nothing if the cluster is healthy, and otherwise only the findings."),
                Option("cacert", .text, "Client CA bundle, if it is not in the default location."),
                Option("cert", .text, "The operator's certificate."), Option("key", .text, "The operator's key."),
            ]), printsWarnings: false, alone: StatusOfLocalUser.run
    ) { file, values in
        let credentials = TLSCredentials(
            trustedCA: values.text("cacert"), certificate: values.text("cert"), key: values.text("key"))
        let clusterObserver: ClusterObserver
        do throws(OperationError) {
            clusterObserver = ClusterObserver(
                file, try StateDirectory(values.text("state-dir"), of: file.inventory), credentials: credentials)
        } catch {
            TerminalOutput.problem(error.text, of: "status")
            return ClusterReport.HealthLevel.unknown.exitCode
        }
        return StatusCommand(observer: clusterObserver, options: StatusOptions(values)).run()
    }
}

struct StatusOptions {
    let asJSON: Bool
    let isWatching: Bool
    let isQuiet: Bool
    /// The exit code also says whether the cluster differs from its inventory.
    let isDetailed: Bool

    init(_ values: OptionValues) {
        asJSON = values.asJSON
        isWatching = values.bool("watch")
        isQuiet = values.bool("quiet")
        isDetailed = values.bool("detailed-exitcode")
    }

    /// Returns the exit code.
    fileprivate func show(_ published: PublishedHealth) -> Int32 {
        let code = isDetailed ? published.detailedExitCode : published.exitCode
        guard code != 0 || !isQuiet else { return code }
        if asJSON { TerminalOutput.document(published.json) } else { TerminalOutput.data(isQuiet ? published.brief : published.text) }
        return code
    }
}

/// Other users than root and the server's cannot read a host's inventory. They get the report that its agent has published.
private enum StatusOfLocalUser {
    /// Nil unless this is such a user on a host, who means its cluster.
    @Sendable static func run(_ typed: ParsedCommand) -> Int32? {
        let options = StatusOptions(typed.values)
        let path = typed.arguments.first ?? typed.values.text("file")
        guard !options.isWatching, !FileSystem.isAccessible(path.isEmpty ? Remedy.defaultFile : path) else { return nil }
        do {
            let clusters = try PublishedHealth.clusters(root: "").filter { path.isEmpty || path == inventoryPath($0) }
            guard let cluster = clusters.first else { return nil }
            guard clusters.count == 1 else {
                let choices = clusters.map { "-f \(inventoryPath($0))" }.joined(separator: ", ")
                throw OperationError(.usage, text: "this host has several clusters. Add one of: \(choices)")
            }
            guard let published = try PublishedHealth(cluster: cluster, root: "") else {
                throw OperationError(
                    .unobservable, text: "the agent of \(cluster) is stopped or hangs. To observe the cluster without it, use sudo")
            }
            return options.show(published)
        } catch { return CommandFailure.reportReading(error, of: "status") }
    }

    private static func inventoryPath(_ cluster: String) -> String {
        "\(HostFileRenderer.configurationDirectory(cluster))/\(Remedy.defaultFile)"
    }
}

private struct StatusCommand {
    let observer: ClusterObserver
    let options: StatusOptions
    static let watchInterval = Duration.seconds(2)

    func run() -> Int32 {
        let watching = options.isWatching
        do {
            try observer.prepare()
            if !watching, let host = observer.localHost, !host.canCallAgents, let published = try host.publishedHealth() {
                return options.show(published)
            }
            let loop = try EventLoop()
            let screen = StatusScreen(loop, options)
            // Must come before any thread is created, because threads inherit the blocked signals.
            let signals = watching ? try SignalHandler(loop) { _ in screen.end() } : nil
            let reader = try observer.reader()
            let clusterObserver = observer
            let mailbox = loop.mailbox
            Task {
                var memory = LastKnownStatus()
                while true {
                    let report: Result<ClusterReport, OperationError>
                    do throws(OperationError) {
                        report = .success(try await clusterObserver.observe(reader, &memory))
                    } catch { report = .failure(error) }
                    mailbox.post { screen.show(report) }
                    guard watching else { return }
                    // Only the end of the process cancels this.
                    try? await Task.sleep(for: Self.watchInterval)
                }
            }
            loop.run()
            _ = consume signals
            return screen.code
        } catch {
            return CommandFailure.reportReading(error, of: "status")
        }
    }
}
