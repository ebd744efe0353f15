// The files and folders of an agent, below `root`. That is `/`, except in tests and on machines with several agents.
//
//     /etc/covey/agent/                 identity: agent.crt, agent.key, ca.crt, host.json
//     /etc/covey/agent/intermediates/CLUSTER/   client.crt, client.key, peer.crt, peer.key: of a holder
//     /etc/covey/inventory.yaml         put there by others, to converge by
//     /etc/covey/CLUSTER/               cluster.yaml, server.yaml, ledger.json (a copy), tls -> tls-GENERATION,
//                                       admitted-clients while the cluster is being made; server.d/*.yaml, which people write
//     /var/lib/covey-agent/CLUSTER/     ledger.json, operation.json, journal, audit/
//     /var/lib/covey/versions/          a folder a version slot: a program and where it is from
//     /var/lib/covey/CLUSTER            the member's data; beside it CLUSTER.identity.json and quarantine/

import BackupModel
import Inventory

package struct AgentPaths: Sendable, Equatable {
    /// Empty for `/`.
    package let root: String

    package init(root: String) { self.root = root.hasSuffix("/") ? String(root.dropLast()) : root }

    package var identity: String { root + "/etc/covey/agent" }
    package var hostFile: String { identity + "/host.json" }
    package var certificate: String { identity + "/agent.crt" }
    package var key: String { identity + "/agent.key" }
    package var ca: String { identity + "/ca.crt" }
    var state: String { root + "/var/lib/covey-agent" }

    var configurations: String { root + "/etc/covey" }
    package func configuration(_ cluster: String) -> String { "\(configurations)/\(cluster)" }
    package func inventory(_ cluster: String) -> String { configuration(cluster) + "/cluster.yaml" }
    /// A copy for `covey status` on the host. The agent itself does not read it.
    package func ledgerCopy(_ cluster: String) -> String { configuration(cluster) + "/ledger.json" }
    /// This host's name in the inventory, for the process that takes backups.
    package func hostNameFile(_ cluster: String) -> String { configuration(cluster) + "/host" }
    /// What the agent reports about the inventory file on this host.
    func reconcileStatusFile(_ cluster: String) -> String { configuration(cluster) + "/convergence.json" }
    /// The clients that are admitted while the cluster is being made.
    func admission(_ cluster: String) -> String { configuration(cluster) + "/admitted-clients" }
    /// Settings of this host alone.
    func localSettingsDirectory(_ cluster: String) -> String { configuration(cluster) + "/server.d" }
    package func tls(_ cluster: String) -> String { configuration(cluster) + "/tls" }
    /// Certificates that the agent renewed itself, beside those of an operator's operation.
    func renewedTLS(_ cluster: String) -> String { configuration(cluster) + "/tls-renewed" }
    package func intermediatesDirectory(_ cluster: String) -> String { identity + "/intermediates/" + cluster }
    package func nextTLS(_ cluster: String) -> String { configuration(cluster) + "/tls-next" }

    package func records(_ cluster: String) -> String { "\(state)/\(cluster)" }
    package func ledger(_ cluster: String) -> String { records(cluster) + "/ledger.json" }
    func operation(_ cluster: String) -> String { records(cluster) + "/operation.json" }
    func pendingRenewalFile(_ cluster: String) -> String { records(cluster) + "/unproven-certificates.json" }
    func startedReleaseFile(_ cluster: String) -> String { records(cluster) + "/started-slot" }
    func audit(_ cluster: String) -> String { records(cluster) + "/audit" }
    package func journal(_ cluster: String) -> String { records(cluster) + "/journal" }

    /// The operator's authorities, sealed for those who can open backups.
    package func encryptedCAs(_ cluster: String) -> String { configuration(cluster) + "/" + OperatorBundleFile.encryptedCAs }

    /// The folder in which the backup process works and leaves its report.
    package func backups(_ cluster: String) -> String { "\(root)/var/lib/covey-backup/\(cluster)" }

    /// For members that run as child processes. Under systemd the unit creates this folder.
    func ackWatermarkDirectory(_ cluster: String) -> String { "\(root)/var/lib/covey-watermarks/\(cluster)" }

    /// kubeadm's.
    package var kubernetes: String { root + "/etc/kubernetes" }

    var versions: String { root + "/var/lib/covey/versions" }
    /// A link to the program of the cluster's member. Without it, the package's program is used.
    package func binaryLink(_ cluster: String) -> String { configuration(cluster) + "/program" }
    package func previousBinaryLink(_ cluster: String) -> String { configuration(cluster) + "/program.previous" }
    var releaseKeys: String { root + "/etc/covey/release-keys.d" }

    /// The data folder named by the inventory in effect on this host, or the usual one.
    package func data(_ cluster: String, _ inventory: Inventory?) -> String {
        root + (inventory?.dataDirectory ?? "/var/lib/covey/\(cluster)")
    }
}
