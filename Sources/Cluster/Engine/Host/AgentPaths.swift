// The files and directories of an agent, below `root`. The root is `/`, except in tests and on machines with several agents.
//
//     /etc/covey/agent/                         agent.crt, agent.key, ca.crt, host.json, revoked.crl
//     /etc/covey/agent/intermediates/CLUSTER/   the host's own intermediate CAs: client and peer, .crt, .key and .bundle
//     /etc/covey/inventory.yaml                 the inventory file from configuration management
//     /etc/covey/CLUSTER/                       cluster.yaml, server.yaml, server.d/*.yaml, record, ledger.json, tls -> tls-GENERATION
//     /var/lib/covey-agent/CLUSTER/             record, promise, audit/
//     /opt/covey/libexec/versions/              one directory for each installed release; on some hosts in /var/lib/covey
//     /var/lib/covey/CLUSTER                    the member's data; beside it CLUSTER.identity.json and quarantine/
//
// Instance N of the agent has agent.N, inventory.N.yaml, versions.N and quarantine.N.

import Backup
import BackupModel
import IO
import Inventory

package struct AgentPaths: Sendable, Equatable {
    /// Empty for `/`.
    package let root: String
    package let instance: AgentInstance
    /// The directory above the releases, without the root. `locatingReleases` chooses it.
    var releasesParent = "/var/lib/covey"

    package init(root: String, instance: AgentInstance = .first) {
        (self.root, self.instance) = (root.hasSuffix("/") ? String(root.dropLast()) : root, instance)
    }

    package var identity: String { root + "/etc/covey/agent" + instance.suffix }
    package var hostFile: String { identity + "/host.json" }
    package var certificate: String { identity + "/agent.crt" }
    package var key: String { identity + "/agent.key" }
    package var ca: String { identity + "/ca.crt" }
    /// The revocation list for the agent's own port.
    package var revokedIdentities: String { identity + "/revoked.crl" }
    package var credentials: TLSCredentials { TLSCredentials(trustedCA: ca, certificate: certificate, key: key) }
    package var followedInventory: String { "\(configurations)/inventory\(instance.suffix).yaml" }
    /// Only packages create this.
    package var packageMarker: String { root + "/usr/lib/covey/bin/etcd" }
    var state: String { root + "/var/lib/covey-agent" }
    var configurations: String { root + "/etc/covey" }
    var versions: String { root + releasesParent + "/versions" + instance.suffix }
    var releaseKeys: String { root + "/etc/covey/release-keys.d" }

    package subscript(cluster: String) -> ClusterPaths { ClusterPaths(agent: self, cluster: cluster) }
}

/// The paths that contain the cluster's name.
@dynamicMemberLookup
package struct ClusterPaths: Sendable, Equatable {
    package let agent: AgentPaths
    package let cluster: String

    package subscript<Value>(dynamicMember path: KeyPath<AgentPaths, Value>) -> Value { agent[keyPath: path] }

    package var configuration: String { agent.configurations + "/" + cluster }
    package var inventory: String { configuration + "/cluster.yaml" }
    package var recordCopy: String { configuration + "/record" }
    /// The membership, for people, backups and `covey status` on the host. The agent does not read it.
    package var ledgerCopy: String { configuration + "/ledger.json" }
    /// The host's name and the cluster's UID, for the backup worker, which cannot read host.json.
    package var hostNameFile: String { configuration + "/host" }
    package var uidFile: String { configuration + "/uid" }
    var reconcileStatusFile: String { configuration + "/convergence.json" }
    /// The clients that are admitted while the cluster is being created.
    var admission: String { configuration + "/admitted-clients" }
    var localSettingsDirectory: String { configuration + "/server.d" }
    package var tls: String { configuration + "/tls" }
    /// New certificates before they are activated: those that the host issues, and those that an operator issues.
    var renewedTLS: String { configuration + "/tls-renewed" }
    package var nextTLS: String { configuration + "/tls-next" }
    /// Links to the certificate with which this host calls members.
    package var client: String { configuration + "/client" }
    /// The cluster's CAs, encrypted to the backup recipients.
    package var encryptedCAs: String { configuration + "/" + OperatorBundleFile.encryptedCAs }
    /// The record's `caVersion` when `encryptedCAs` was stored.
    package var encryptedCAsVersion: String { encryptedCAs + ".version" }
    package var backupSigner: String { configuration + "/" + BackupCredentials.fileName }
    /// A link to the member's binary. Without it, the packaged binary is used.
    package var binaryLink: String { configuration + "/program" }
    package var previousBinaryLink: String { configuration + "/program.previous" }
    package var intermediatesDirectory: String { agent.identity + "/intermediates/" + cluster }

    package var records: String { agent.state + "/" + cluster }
    package var record: String { records + "/record" }
    package var promise: String { records + "/promise" }
    package var plots: String { records + "/console" }
    var audit: String { records + "/audit" }
    var pendingRenewalFile: String { records + "/unproven-certificates.json" }
    var startedReleaseFile: String { records + "/started-slot" }

    /// The backup worker's directory.
    package var backups: String { agent.root + BackupRunner.directory(of: cluster) }
    /// For members that run as child processes. Under systemd the unit creates this directory.
    var ackWatermarkDirectory: String { agent.root + "/var/lib/covey-watermarks/" + cluster }

    package func data(_ inventory: Inventory?) -> String { agent.root + (inventory?.dataDirectory ?? "/var/lib/covey/" + cluster) }
    /// Nil if the write-ahead log is inside the data directory.
    /// Only then is the directory above the data Covey's, too.
    package func hasDefaultData(_ inventory: Inventory?) -> Bool { data(inventory) == data(nil) }

    package func separateLog(_ inventory: Inventory?) -> String? { inventory?.walDirectory.map { agent.root + $0 } }
}
