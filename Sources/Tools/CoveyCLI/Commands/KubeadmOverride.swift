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
    let resource: String
    /// The command as if it had been given this cluster's inventory.
    let command: ClusterCommand
    private var file: InventoryFile { command.file }

    var entry: String { Self.entry(resource, endpoints) }

    static func entry(_ resource: String, _ endpoints: [String]) -> String { "\(resource)#\(endpoints.joined(separator: ";"))" }

    static func all(_ command: ClusterCommand) throws(OperationError) -> [KubeadmOverride] {
        do {
            return try resources.filter { command.values.isSet($0.key) }.map { option, resource in
                try KubeadmOverride(resource, path: command.values.text(option), command)
            }
        } catch { throw OperationError(error) }
    }

    private init(_ resource: String, path: String, _ command: ClusterCommand) throws {
        let file = try InventoryFile.read(path)
        var values = command.values
        if let state = try ClusterLocation.find(inventory: path)?.stateDirectory { values.set("state-dir", .text(state), from: .flag) }
        self.command = try ClusterCommand(name: command.name, words: [], values: values, file: file)
        let directory = self.command.directory
        guard !file.inventory.clientCA.isNone else {
            throw OperationError(.refused, text: "\(path) has no TLS for clients, but the API server has one setting for all clusters")
        }
        self.resource = resource
        endpoints = try directory.memberHosts(file).map(\.clientURL)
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
