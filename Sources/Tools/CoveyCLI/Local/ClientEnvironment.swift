// How to connect to a cluster with etcdctl: as environment variables in a file, and as text to paste.

import AgentAPI
import Certificates
import ClusterIO
import Inventory
import JSON
import Operations
import Recovery

struct ClientEnvironment {
    let inventory: Inventory
    let directory: StateDirectory

    let endpoints: String

    /// `members` defaults to the inventory's voters.
    init(_ inventory: Inventory, _ directory: StateDirectory, members: [Inventory.Host]? = nil) {
        endpoints = (members ?? inventory.voters).map(\.clientURL).joined(separator: ",")
        self.inventory = inventory
        self.directory = directory
    }

    private var variables: [(key: String, value: String)] { [("ETCDCTL_API", "3"), ("ETCDCTL_ENDPOINTS", endpoints)] + certificates }

    private var certificates: [(key: String, value: String)] {
        let own = TLSCredentials(toMembersOf: inventory, in: directory.client)
        return own.isPlaintext ? [] : [("ETCDCTL_CACERT", own.trustedCA), ("ETCDCTL_CERT", own.certificate), ("ETCDCTL_KEY", own.key)]
    }

    var file: String {
        "# etcdctl for cluster \(inventory.name); in a shell: . \(ShellQuoting.quoted(directory.environment))\n"
            + variables.map { "export \($0.key)=\(ShellQuoting.quoted($0.value))\n" }.joined()
            // A cluster without TLS must not inherit another cluster's variables.
            + (certificates.isEmpty ? "unset ETCDCTL_CACERT ETCDCTL_CERT ETCDCTL_KEY\n" : "")
    }

    var json: JSONValue { .object(variables.map { .init($0.key, .string($0.value)) }) }

    func instructions(_ statusCommand: String, page: String?) -> String {
        """

          dashboard  \(page ?? "covey ui")
          endpoints  \(endpoints)
          metrics    \(inventory.voters.map { "http://127.0.0.1:\($0.metricsPort)/metrics" }.joined(separator: " "))
          state      \(directory.root)

          In another shell:
            . \(ShellQuoting.quoted(directory.environment))
            etcdctl put greeting hello && etcdctl get greeting
            \(statusCommand)

          Ctrl-C stops it; the same command starts it again with its data.


        """
    }
}
