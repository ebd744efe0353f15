// `covey status`: shows the health of a cluster and of each member. The exit code is the health level.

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
                Option("cacert", .text, "Client CA bundle, if it is not in the default location."),
                Option("cert", .text, "The operator's certificate."), Option("key", .text, "The operator's key."),
            ]), printsWarnings: false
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
        return StatusCommand(observer: clusterObserver, asJSON: values.asJSON).run(
            watching: values.bool("watch"), isDetailed: values.bool("detailed-exitcode"))
    }
}

private struct StatusCommand {
    let observer: ClusterObserver
    let asJSON: Bool
    static let watchInterval = Duration.seconds(2)

    /// `isDetailed`: the exit code also says whether the cluster differs from its inventory.
    func run(watching: Bool = false, isDetailed: Bool = false) -> Int32 {
        do {
            try observer.prepare()
            let loop = try EventLoop()
            let screen = StatusScreen(loop, asJSON: asJSON, isWatching: watching, isDetailed: isDetailed)
            // Must come before any thread is created, because threads inherit the blocked signals.
            let signals = watching ? try SignalHandler(loop) { _ in screen.end() } : nil
            let memberHTTP = try observer.httpClient(on: loop)
            let reader = try observer.reader()
            let clusterObserver = observer
            let mailbox = loop.mailbox
            Task {
                var memory = LastKnownStatus()
                while true {
                    let report: Result<ClusterReport, OperationError>
                    do throws(OperationError) {
                        report = .success(try await clusterObserver.observe(memberHTTP, reader, &memory))
                    } catch { report = .failure(error) }
                    mailbox.post { screen.show(report) }
                    guard watching else { return }
                    // Only the end of the process cancels this.
                    try? await Task.sleep(for: Self.watchInterval)
                }
            }
            loop.run()
            memberHTTP.stop()
            _ = consume signals
            return screen.code
        } catch {
            return CommandFailure.reportReading(error, of: "status")
        }
    }
}
