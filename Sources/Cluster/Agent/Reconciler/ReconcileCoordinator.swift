// Lets an agent do what `covey apply` does, with the same plan, gates, claim and steps, under the agent's own identity. It
// overrides no gates and declares nobody dead.

import AgentAPI
import CLI
import Host
import Inventory
import Linux
import Operations
import Planner
import Protobuf

struct ReconcileCoordinator: Sendable {
    var content: InventoryWatcher.Content
    var path: String
    var directories: AgentPaths
    var host: String
    /// An earlier operation that did not end, begun by any agent.
    var resuming: AgentPB.Operation?
    /// The pause after each member that is restarted.
    var soak: Duration

    /// Runs on a thread and a loop of its own. Returns nil when everything was done.
    func run() -> OperationError? {
        do {
            let loop = try EventLoop()
            let file = InventoryFile(path: path, inventory: content.inventory, warnings: [])
            let identity = CallerIdentity.ofAgent(directories, host, content.inventory)
            let fleet = try Fleet(file, content.text, identity, loop, soak: soak)
            let change = ApplyProcedure(
                ChangePlan.DesiredState(inventory: content.inventory), ReconcileOperationNames.kind, resuming: resuming)
            let outcome = Outcome()
            let mailbox = loop.mailbox
            let box = EventLoopBound(loop)
            Task {
                var failure: OperationError?
                do throws(OperationError) { _ = try await change.run(fleet) } catch { failure = error }
                let ended = failure
                mailbox.post {
                    outcome.failure = ended
                    box.value.stop()
                }
            }
            loop.run()
            fleet.memberHTTP.stop()
            fleet.agents.client.close()
            return outcome.failure
        } catch let error as OperationError { return error } catch { return OperationError(text: "\(error)") }
    }

    // Written and read on the conductor's thread.
    private final class Outcome: @unchecked Sendable { var failure: OperationError? }
}

extension CallerIdentity {
    /// The certificates that a host's agent has anyway: its own identity, and the one with which it looks at the host's member.
    static func ofAgent(_ directories: AgentPaths, _ host: String, _ inventory: Inventory) -> CallerIdentity {
        CallerIdentity(
            owner: ReconcileOperationNames.name(host), toAgents: toAgents(directories),
            toMembers: .init(toMembersOf: inventory, in: directories.configuration(inventory.name) + "/client"))
    }

    static func toAgents(_ directories: AgentPaths) -> TLSCredentials {
        .init(trustedCA: directories.ca, certificate: directories.certificate, key: directories.key)
    }
}
