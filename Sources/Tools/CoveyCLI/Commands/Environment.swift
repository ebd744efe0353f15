// `covey env`: prints how etcdctl, or an application that is configured by hand, reaches the cluster.

import Advice
import AgentProtocol
import CLI
import IO
import Operations
import Rules

extension Subcommand {
    static let environment = Subcommand.onInventory(
        Command(
            "env", CommonOptions.inventory, "print how etcdctl or an application reaches the cluster",
            options: CommonOptions.standard + [
                Option("application", .text, "Print the current endpoints in this application's format, and ask whether it has them."),
                CommonOptions.yes,
            ])
    ) { command in
        guard !command.values.isSet("application") else {
            return command.run { command, session throws(OperationError) in try await handOutEndpoints(command, session) }
        }
        return command.reportingFailureSync { () throws(OperationError) in
            let environment = try ClientEnvironment(command.file, command.directory)
            if command.values.asJSON { TerminalOutput.json(["variables": environment.json]) } else { TerminalOutput.data(environment.file) }
            return 0
        }
    }
}

private func handOutEndpoints(_ command: ClusterCommand, _ session: OperatorSession) async throws(OperationError) -> Int32 {
    let name = command.values.text("application")
    let view = await session.reader.observe(.full)
    _ = try session.membership(view)
    @Sendable func isCopiedByHand(_ credential: AgentPB.IssuedCertificate) -> Bool {
        credential.application == name && credential.connector.isEmpty
    }
    guard let record = view.record?.content, record.issued.contains(where: isCopiedByHand) else {
        let what = "no certificate was issued to \(name.reported) by hand, and a connector needs no endpoints"
        throw OperationError(.usage, text: "\(what). See: \(Remedy.show(.operators))")
    }
    let endpoints = try command.memberEndpoints()
    let copies = record.issued.filter(isCopiedByHand)
    if let resources = copies.last?.resources, !resources.isEmpty {
        let entries = resources.map { KubeadmOverride.entry($0, endpoints) }
        if command.values.asJSON { TerminalOutput.json(["overrides": .array(entries.map { .string($0) })]) }
        let heading = "# In the API server's --etcd-servers-overrides, replace the entries of these resources:\n"
        TerminalOutput.data(heading + entries.joined(separator: ",") + "\n")
    } else {
        let kind = record.inventory.inventory.applications.first { $0.name == name }?.kind
        let configuration = ApplicationConfiguration(
            kind ?? (name == AgentPB.IssuedCertificate.kubeadm.application ? .kubernetes : .generic), cluster: command.inventory.name,
            endpoints: endpoints, files: nil)
        if command.values.asJSON { TerminalOutput.json(["variables": configuration.json]) } else { TerminalOutput.data(configuration.text) }
    }
    guard copies.contains(where: { $0.endpoints != endpoints }) else { return 0 }
    var update = RecordUpdate(["env", name]) { record in
        for index in record.issued.indices where isCopiedByHand(record.issued[index]) { record.issued[index].endpoints = endpoints }
    }
    let condition =
        "unless ALL of its hosts use these endpoints now. FIRST configure them, and RESTART it there, because a reload does not read them. "
        + "From then on, Covey protects only these"
    update.losses = [.application(name, condition)]
    try await session.coordinator.run(update, view: view)
    return 0
}
