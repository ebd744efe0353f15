// `covey status`: asks every member of a cluster (`ClusterLook`) and shows what they say. The exit code is the verdict.

import AgentAPI
import CLI
import Inventory
import Linux
import Operations
import Planner

extension Verb {
    static let status = Verb.local(
        Command(
            "status", Options.inventory, "show the members of a cluster and their health",
            description: """
                Membership is read from the ledger. If the inventory differs, the output shows what to change in it.
                Exit codes: 0 HEALTHY, 11 DEGRADED, 12 AT-RISK, 13 NO-QUORUM, 14 UNKNOWN, 3 no such cluster;
                with --detailed-exitcode, 10 for a healthy cluster that differs from its inventory.
                """,
            options: [
                Options.localFile, Options.localState,
                Option("detailed-exitcode", .bool, "Exit code 10 when a healthy cluster differs from its inventory."),
                Option(
                    "watch", .bool, shorthand: "w",
                    "Repeat until Ctrl-C: redraw the screen, or print a line for each change when piped."),
                Option("cacert", .text, "Client CA bundle, if it is not in the default location."),
                Option("cert", .text, "The operator's certificate."), Option("key", .text, "The operator's key."),
            ]), tellsWarnings: false
    ) { file, values in
        let credentials = Credentials(
            trustedCA: values.text("cacert"), certificate: values.text("cert"), key: values.text("key"))
        let look = ClusterLook(file, stateFolder: values.text("state-dir"), credentials: credentials)
        return StatusCommand(look: look, asJSON: values.asJSON).run(
            watching: values.bool("watch"), isDetailed: values.bool("detailed-exitcode"))
    }
}

private struct StatusCommand {
    let look: ClusterLook
    let asJSON: Bool
    static let watchInterval = Duration.seconds(2)

    /// `isDetailed`: the exit code also says whether the cluster differs from its inventory.
    func run(watching: Bool = false, isDetailed: Bool = false) -> Int32 {
        do {
            try look.prepare()
            let loop = try EventLoop()
            let screen = StatusScreen(loop, asJSON: asJSON, isWatching: watching, isDetailed: isDetailed)
            // Must come before any thread is created, because threads inherit the blocked signals.
            let signals = watching ? try SignalWatch(loop) { _ in screen.end() } : nil
            let gateway = try Gateway(loop, look.credentials)
            let agents = try look.agents()
            let look = look
            let mailbox = loop.mailbox
            Task {
                var memory = StatusMemory()
                while true {
                    let report: Result<ClusterReport, CommandFailure>
                    do throws(CommandFailure) {
                        report = .success(try await look.observe(gateway, agents, &memory))
                    } catch { report = .failure(error) }
                    mailbox.post { screen.show(report) }
                    guard watching else { return }
                    // Only the end of the program cancels this.
                    try? await Task.sleep(for: Self.watchInterval)
                }
            }
            loop.run()
            gateway.stop()
            _ = consume signals
            return screen.code
        } catch let error as CommandFailure {
            Output.problem(error.text, of: "status")
            return error.code
        } catch {
            Output.problem("\(error)", of: "status")
            return 1
        }
    }
}
