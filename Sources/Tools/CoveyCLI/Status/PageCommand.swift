// `covey ui`: serves the status page of any cluster that this machine may see, for a browser on this machine. The data is fetched
// with the operator's own certificates, so the hosts need not open a port for it.

import CLI
import Console
import CoveyClient
import IO
import Inventory
import Linux
import Operations
import Rules

extension Subcommand {
    static let statusPage = Subcommand.local(
        Command(
            "ui", CommonOptions.inventory, "show the cluster's status page in a browser",
            description: """
                Prints a link to a page on this machine, and serves it until Ctrl-C. The link is valid for ten minutes, and only for
                the first browser that opens it. The page is read-only and shows `covey status`, metrics, a timeline, backups,
                leases, clients, and the keys that your identity may read.
                """,
            options: [
                CommonOptions.localFile, CommonOptions.state,
                Option("listen", .text, "Loopback ADDRESS:PORT to listen on. Default: a free port."),
                Option("cert", .text, "Client certificate to read keys with. Default: the one that `covey env` prints."),
                Option("key", .text, "Private key of that certificate."),
                Option("login-file", .text, "File with USER:PASSWORD of the etcd user to read keys and leases as."),
            ] + CommonOptions.backupLocation.filter { ["credentials", "trusted-ca"].contains($0.name) }), printsWarnings: false
    ) { file, values in
        do {
            let login = values.isSet("login-file") ? try readLogin(values.text("login-file")) : nil
            guard values.text("cert").isEmpty == values.text("key").isEmpty else {
                throw OperationError(.usage, text: "--cert and --key must be given together")
            }
            let given = TLSCredentials(trustedCA: "", certificate: values.text("cert"), key: values.text("key"))
            let observer = ClusterObserver(file, try StateDirectory(values.text("state-dir"), of: file.inventory), credentials: given)
            try observer.prepare()
            let loop = try EventLoop()
            // Must come before any thread is created, because threads inherit the blocked signals.
            let signals = try SignalHandler(loop) { _ in loop.stop() }
            let memberHTTP = try observer.httpClient(on: loop)
            let queries = ViewerQueries(observer: observer, memberHTTP: memberHTTP, values: values, login: login)
            let feed = StatusPageFeed(loop, memberHTTP, observer, reader: try observer.reader(), source: "this machine") {
                try await queries.respond(to: $0)
            }
            try feed.listen(values.isSet("listen") ? values.text("listen") : "127.0.0.1:0", .link)
            if TerminalOutput.isJSONMode.isSet {
                TerminalOutput.json(["page": .string(feed.address)])
            } else {
                TerminalOutput.data("\(feed.address)\n")
            }
            TerminalOutput.error("the link works once, in one browser; press Ctrl-C to stop\n")
            feed.begin()
            loop.run()
            memberHTTP.stop()
            _ = consume signals
            return 0
        } catch let error as OperationError {
            return CommandFailure.reportReading(error, of: "ui")
        } catch let error as StatusPageFeed.Refusal {
            TerminalOutput.problem("--listen \(values.text("listen")): \(error.text)", of: "ui")
            return 2
        } catch {
            TerminalOutput.problem("\(error)", of: "ui")
            return 1
        }
    }
}

private func readLogin(_ path: String) throws -> ClientConfiguration.Credentials {
    let parts = String(decoding: try FileSystem.read(path), as: UTF8.self).prefix { !$0.isNewline }.split(separator: ":", maxSplits: 1)
    guard parts.count == 2 else { throw OperationError(.usage, text: "--login-file \(path): expected USER:PASSWORD") }
    return ClientConfiguration.Credentials(user: String(parts[0]), password: String(parts[1]))
}
