// `covey decommission`: ends the cluster. Its data is quarantined, not deleted.

import CLI
import ClusterIO
import Inventory
import Operations
import Planner

extension Subcommand {
    static let decommission = Subcommand.onCluster(
        Command(
            "decommission", "", "shut down the whole cluster for good. Data is quarantined, not deleted",
            description: """
                To remove one host, use `covey member remove`. To bring the data back, use `covey quarantine restore`, after
                `covey enroll` if the hosts were uninstalled. --uninstall can be repeated, also for hosts that were unreachable.
                """,
            options: CommonOptions.standard + [
                CommonOptions.yes, Option("uninstall", .bool, "Then remove Covey and its keys from the hosts, over SSH. The data stays."),
            ])
    ) { command, session throws(OperationError) in
        let uninstalls = command.flag("uninstall")
        if uninstalls, command.inventory.supervisor == .processes {
            throw OperationError(code: 2, text: "a cluster of `covey up` is not installed; to remove it, delete \(command.directory.root)")
        }
        let view = await session.reader.observe(.full)
        // A first `covey apply` may have installed the hosts and then refused to create the cluster.
        if uninstalls, view.record == nil { try session.coordinator.checking { try view.checkRecordIsKnown() } }
        if !uninstalls || view.ledger != nil {
            try await session.coordinator.run(ClusterDecommission(), view: view)
        }
        if uninstalls { try await command.uninstall(uid: session.agents.uid, session) }
        return 0
    }
}

extension ClusterCommand {
    /// Each host checks for itself that it belongs to this cluster and has no member.
    fileprivate func uninstall(uid: String, _ session: OperatorSession) async throws(OperationError) {
        let ssh = SSHTransport(file, directory, remoteShell: "")
        let script = #"if [ -e /usr/bin/covey ]; then exec /usr/bin/covey agent uninstall --uid "$1"; fi; echo "not installed""#
        let results = await runBlocking {
            inventory.hosts.mapOnThreads { host in
                let output = try ssh.run(host, ["sh", "-c", script, "sh", uid])
                session.console.log(host.name, String(decoding: output.prefix { $0 != 0x0a }, as: UTF8.self).reported)
            }
        }
        do { _ = try results.values(otherwise: "The cluster has ended. To uninstall these hosts, run the command again.") } catch {
            throw OperationError(code: 4, text: OperationError(error).text)
        }
    }
}
