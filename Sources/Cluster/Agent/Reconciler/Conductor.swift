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

struct Conductor: Sendable {
    var content: HostInventory.Content
    var path: String
    var folders: AgentFolders
    var host: String
    /// An earlier operation that did not end, begun by any agent.
    var resuming: AgentPB.Operation?
    /// The pause after each member that is restarted.
    var soak: Duration

    /// Runs on a thread and a loop of its own. Returns nil when everything was done.
    func run() -> FleetFailure? {
        do {
            let loop = try EventLoop()
            let file = InventoryFile(path: path, inventory: content.inventory, warnings: [])
            let identity = FleetIdentity.ofAgent(folders, host, content.inventory)
            let fleet = try Fleet(file, content.text, identity, loop, soak: soak)
            let change = ClusterChange(ChangePlan.Wish(inventory: content.inventory), Converging.kind, resuming: resuming)
            let outcome = Outcome()
            let mailbox = loop.mailbox
            let box = Held(loop)
            Task {
                var failure: FleetFailure?
                do throws(FleetFailure) { _ = try await change.run(fleet) } catch { failure = error }
                let ended = failure
                mailbox.post {
                    outcome.failure = ended
                    box.loop.stop()
                }
            }
            loop.run()
            fleet.gateway.stop()
            fleet.agents.client.close()
            return outcome.failure
        } catch let error as FleetFailure { return error } catch { return FleetFailure(text: "\(error)") }
    }

    // Written and read on the conductor's thread.
    private final class Outcome: @unchecked Sendable { var failure: FleetFailure? }

    // Taken to its own thread only.
    private struct Held: @unchecked Sendable {
        let loop: EventLoop
        init(_ loop: EventLoop) { self.loop = loop }
    }
}

extension FleetIdentity {
    /// The certificates that a host's agent has anyway: its own identity, and the one with which it looks at the host's member.
    static func ofAgent(_ folders: AgentFolders, _ host: String, _ inventory: Inventory) -> FleetIdentity {
        FleetIdentity(
            owner: Converging.name(host), toAgents: toAgents(folders),
            toMembers: .init(toMembersOf: inventory, in: folders.configuration(inventory.name) + "/client"))
    }

    static func toAgents(_ folders: AgentFolders) -> Credentials {
        .init(trustedCA: folders.authority, certificate: folders.certificate, key: folders.key)
    }
}
