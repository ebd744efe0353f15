// `covey decommission`: ends the cluster. Its data is quarantined, not deleted.

import CLI
import IO
import Inventory
import Linux
import Operations
import Rules

extension Subcommand {
    static let decommission = Subcommand.onInventory(
        Command(
            "decommission", "", "shut down the whole cluster for good. Data is quarantined, not deleted",
            description: """
                To remove one host, use `covey member remove`. To bring the data back, use `covey quarantine restore`, after
                `covey host enroll` if the hosts were uninstalled. --uninstall can be repeated, also for hosts that were unreachable.
                """,
            options: CommonOptions.standard + [
                CommonOptions.yes, Option("uninstall", .bool, "Then remove Covey and its keys from the hosts, over SSH. The data stays."),
            ])
    ) { command in
        command.reportingFailureSync { () throws(OperationError) in
            let uninstalls = command.flag("uninstall")
            if uninstalls, command.inventory.supervisor == .processes {
                throw OperationError(
                    .usage, text: "a cluster of `covey up` is not installed; to remove it, delete \(command.directory.root)")
            }
            // An installation that failed midway has created no credentials. No UID matches, so hosts that are enrolled refuse.
            if uninstalls, !FileSystem.mayExist(ClusterCAs.operatorDirectory(command.directory)) {
                try Decommissioner(command: command).confirmUninstall()
                try Decommissioner(command: command).uninstall(uid: "none")
                return 0
            }
            return command.run { command, session throws(OperationError) in try await Decommissioner(command: command).run(session) }
        }
    }
}

private struct Decommissioner: Sendable {
    let command: ClusterCommand
    private var inventory: Inventory { command.inventory }

    func run(_ session: OperatorSession) async throws(OperationError) -> Int32 {
        let view = await session.reader.observe(.full)
        if !command.flag("uninstall") || view.ledger != nil { try await session.coordinator.run(ClusterDecommission(), view: view) }
        guard command.flag("uninstall") else { return 0 }
        // A first `covey apply` may have installed the hosts, and then failed to reach their agents or refused to create the cluster.
        if view.record == nil { try confirmUninstall() }
        let uid = session.agents.uid
        if let failure = await runBlocking({ () -> OperationError? in
            do throws(OperationError) { try uninstall(uid: uid) } catch { return error }
            return nil
        }) {
            throw failure
        }
        return 0
    }

    func confirmUninstall() throws(OperationError) {
        guard !command.flag("yes") else { return }
        let hosts = inventory.hosts.map { "\($0.name) (\($0.address))" }.joined(separator: ", ")
        throw OperationError(
            .refused,
            text: "no cluster record was found. To remove Covey from those of these hosts that have no member, add --yes: \(hosts)")
    }

    /// Each host checks for itself that it belongs to this cluster and has no member.
    func uninstall(uid: String) throws(OperationError) {
        let (ssh, events) = (SSHTransport(command.file, command.directory, remoteShell: ""), ProgressLog(inventory))
        let binaries = InstallationLayout.allCases.map(\.binary).joined(separator: " ")
        let script =
            #"for path in \#(binaries); do if [ -e $path ]; then exec $path agent uninstall --uid "$@"; fi; done; echo "not installed""#
        let results = inventory.hosts.mapOnThreads { host in
            let output = try ssh.run(host, ["sh", "-c", script, "sh", uid] + host.instance.arguments)
            events.log(host.name, String(decoding: output.prefix { $0 != 0x0a }, as: UTF8.self).reported)
        }
        do { _ = try results.values(otherwise: "These hosts were not uninstalled. The command can be run again.") } catch {
            throw OperationError(.stopped, text: OperationError(error).text)
        }
    }
}
