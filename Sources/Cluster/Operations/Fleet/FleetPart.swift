// The operations on a cluster, grouped by subject. A part uses the fleet and has no state of its own. Looking at the cluster, and
// single steps on hosts, belong to the fleet itself.

import AgentAPI
import Certificates
import Inventory

package protocol FleetPart: Sendable {
    var fleet: Fleet { get }
}

extension FleetPart {
    package typealias Held = Fleet.Held
    package typealias View = Fleet.View

    var file: InventoryFile { fleet.file }
    var inventory: Inventory { fleet.inventory }
    var cluster: String { fleet.cluster }
    var agents: Agents { fleet.agents }
    var gateway: Gateway { fleet.gateway }
    var events: EventLines { fleet.events }
    var identity: FleetIdentity { fleet.identity }
    var authorities: FleetAuthorities { fleet.authorities }
    var soak: Duration { fleet.soak }
    var budget: Int64 { fleet.budget }
    var probe: HandshakeProbe { fleet.probe }
}

extension Fleet {
    /// Creates a cluster from new hosts.
    package var founding: Founding { Founding(fleet: self) }
    /// Adds and removes members.
    package var membership: Membership { Membership(fleet: self) }
    /// Helps after a majority was lost.
    package var rescue: RescueSight { RescueSight(fleet: self) }
    /// The Kubernetes API servers on the cluster's hosts.
    package var apiServers: APIServers { APIServers(fleet: self) }
    package var leadership: Leadership { Leadership(fleet: self) }
    package var restarts: Restarts { Restarts(fleet: self) }
    package var programs: ProgramDelivery { ProgramDelivery(fleet: self) }
    /// Starts the other engine's server on the same data.
    package var engines: EngineChange { EngineChange(fleet: self) }
    /// Runs the user's own programs before and after each step.
    package var hooks: StepHooks { StepHooks(fleet: self) }
    /// Maintains the hosts that hold authorities.
    package var holders: Holders { Holders(fleet: self) }
    package var identities: AgentIdentities { AgentIdentities(fleet: self) }
    package var revocations: RevocationSpread { RevocationSpread(fleet: self) }
    /// Checks which certificates ports show, and which hosts reach each other.
    package var handshakes: Handshakes { Handshakes(fleet: self) }
    /// Tells hosts what an operation has checked, and what it waits for.
    package var news: HostNews { HostNews(fleet: self) }
    package var quorum: QuorumSight { QuorumSight(fleet: self) }
    package var gateSight: GateSight { GateSight(fleet: self) }
}
