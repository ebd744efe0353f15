// `covey member add`, `remove`, `replace` and `rebuild`. They are `covey apply` with other roles, which the cluster record keeps.

import Advice
import CLI
import IO
import Operations
import Rules

extension Subcommand {
    static let addMembers = Subcommand.onInventory(
        Command(
            "add", "HOST...", "add members, first as learners and then, when they have caught up, as voters",
            options: CommonOptions.standard + CommonOptions.membership + [HostInstaller.option])
    ) { command in command.reportingFailureSync { () throws(OperationError) in command.apply(adding: try command.hostArguments()) } }

    static let removeMembers = Subcommand.onCluster(
        Command(
            "remove", "HOST...", "remove members. Their data is quarantined, not deleted",
            options: CommonOptions.standard + CommonOptions.memberRemoval)
    ) { command, session throws(OperationError) in try await command.apply(session, removing: try command.hostArguments()) }

    static let replaceMember = Subcommand.onInventory(
        Command(
            "replace", "OLD NEW", "replace a member, alive or dead, with another host",
            options: CommonOptions.standard + CommonOptions.membership + [HostInstaller.option])
    ) { command in
        let words = command.words
        guard words.count == 2 else { return command.report(OperationError(.usage, text: "specify two hosts: OLD NEW")) }
        guard words[0] != words[1] else {
            let rebuild = Remedy.rebuild(host: words[0]).command(file: command.file.path)
            return command.report(OperationError(.usage, text: "to replace a member on the same host: \(rebuild)"))
        }
        return command.apply(adding: [words[1]], removing: [words[0]])
    }

    static let rebuildMember = Subcommand.onCluster(
        Command(
            "rebuild", "HOST...", "resync members from the others, after their hosts were reinstalled or their data was corrupted",
            description: """
                The old member is removed, its data is quarantined, and a new member is added with the same name and address.
                Until it has caught up, the cluster has one voter fewer; the plan shows how many failures it can tolerate meanwhile.
                """, options: CommonOptions.standard + CommonOptions.membership)
    ) { command, session throws(OperationError) in try await command.apply(session, rebuilding: try command.hostArguments()) }
}

extension ClusterCommand {
    fileprivate func hostArguments() throws(OperationError) -> [String] {
        guard !words.isEmpty else { throw OperationError(.usage, text: "specify at least one host") }
        return words
    }
}
