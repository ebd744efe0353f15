// A cluster that stores one Kubernetes resource instead of the main cluster: an entry of --etcd-servers-overrides.

import CLI
import Crypto
import IO
import Inventory
import Linux
import Operations

struct KubeadmOverride {
    /// By option, as GROUP/RESOURCE. The API server stores events.k8s.io together with the core group's events.
    private static let resources: KeyValuePairs = ["events": "/events", "leases": "coordination.k8s.io/leases"]
    static let options = resources.map { Option($0.key, .text, "The inventory of a separate cluster for Kubernetes' \($0.key).") }

    let endpoints: [String]
    /// The CAs that its members trust, one of which has issued their certificates.
    let trusted: [Certificate]
    private let resource: String
    private let file: InventoryFile

    var entry: String { "\(resource)#\(endpoints.joined(separator: ";"))" }

    static func all(_ command: ClusterCommand) throws(OperationError) -> [KubeadmOverride] {
        do {
            return try resources.filter { command.values.isSet($0.key) }.map { option, resource in
                try KubeadmOverride(resource, path: command.values.text(option), command)
            }
        } catch { throw OperationError(error) }
    }

    private init(_ resource: String, path: String, _ command: ClusterCommand) throws {
        let file = try InventoryFile.read(path)
        let state = try ClusterLocation.find(inventory: path)?.stateDirectory ?? command.values.text("state-dir")
        let directory = try StateDirectory(state, of: file.inventory)
        guard !file.inventory.clientCA.isNone else {
            throw OperationError(.refused, text: "\(path) has no TLS for clients, but the API server has one setting for all clusters")
        }
        (self.resource, self.file, endpoints) = (resource, file, try directory.memberHosts(file).map(\.clientURL))
        trusted = try Certificate.chain(pem: ClusterCAs(directory, file.inventory).bundleForClients, source: "the client CA of \(path)")
    }

    /// The API server presents one certificate to all clusters.
    func checkTrusts(_ certificate: Certificate, now: Int64) throws(PKIError) {
        guard CertificateChainVerifier.verificationError([certificate], trusted: trusted, usages: [.client], at: now) != nil else { return }
        throw .library(
            what: file.path,
            reason: "cluster \(file.inventory.name) does not trust \(certificate.issuer), which issues the API server's only certificate. "
                + "Nothing was written. The clusters must share that CA through spec.tls.clientCA: see docs/how-to/kubernetes.md")
    }
}
