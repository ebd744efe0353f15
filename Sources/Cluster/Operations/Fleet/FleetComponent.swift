// The operations on a cluster, grouped by subject. A part uses the fleet and has no state of its own. Looking at the cluster, and
// single steps on hosts, belong to the fleet itself.

import AgentAPI
import Certificates
import Inventory

package protocol FleetComponent: Sendable {
    var fleet: Fleet { get }
}

extension FleetComponent {
    package typealias LockToken = Fleet.LockToken
    package typealias Observation = Fleet.Observation

    var file: InventoryFile { fleet.file }
    var inventory: Inventory { fleet.inventory }
    var cluster: String { fleet.cluster }
    var agents: AgentClient { fleet.agents }
    var memberHTTP: MemberHTTPClient { fleet.memberHTTP }
    var events: ProgressLog { fleet.events }
    var identity: CallerIdentity { fleet.identity }
    var caSet: ClusterCAs { fleet.caSet }
    var soak: Duration { fleet.soak }
    var catchUpTimeout: Int64 { fleet.catchUpTimeout }
    var probe: HandshakeProbe { fleet.probe }
}

extension Fleet {
    /// Creates a cluster from new hosts.
    package var bootstrapper: ClusterBootstrapper { ClusterBootstrapper(fleet: self) }
    /// Adds and removes members.
    package var membership: MembershipChanger { MembershipChanger(fleet: self) }
    /// Helps after a majority was lost.
    package var recoveryProbe: RecoveryProbe { RecoveryProbe(fleet: self) }
    /// The Kubernetes API servers on the cluster's hosts.
    package var apiServers: APIServerController { APIServerController(fleet: self) }
    package var leadership: LeadershipTransfer { LeadershipTransfer(fleet: self) }
    package var restarts: MemberRestarter { MemberRestarter(fleet: self) }
    package var releaseDistribution: ReleaseDistribution { ReleaseDistribution(fleet: self) }
    /// Starts the other engine's server on the same data.
    package var engines: EngineMigrator { EngineMigrator(fleet: self) }
    /// Runs the user's own programs before and after each step.
    package var hooks: StepHooks { StepHooks(fleet: self) }
    /// Maintains the hosts that hold authorities.
    package var intermediateCAs: IntermediateCADistributor { IntermediateCADistributor(fleet: self) }
    package var agentCertificates: AgentCertificateRenewer { AgentCertificateRenewer(fleet: self) }
    package var revocations: RevocationDistributor { RevocationDistributor(fleet: self) }
    /// Checks which certificates ports show, and which hosts reach each other.
    package var handshakes: ConnectivityProber { ConnectivityProber(fleet: self) }
    /// Tells hosts what an operation has checked, and what it waits for.
    package var progressPublisher: ProgressPublisher { ProgressPublisher(fleet: self) }
    package var quorum: QuorumProbe { QuorumProbe(fleet: self) }
    package var safetyFacts: SafetyFactsCollector { SafetyFactsCollector(fleet: self) }
}
