// Runs kubeadm's checks of an external etcd in advance, with the same certificate: every endpoint must respond and have a version that
// kubeadm accepts.

import Compatibility
import CoveyClient
import IO
import Linux
import Operations
import Protobuf
import Transport

struct KubeadmPreflight: Sendable {
    /// The highest minimum version that kubeadm 1.31 to 1.36 demands.
    static let minimumVersion = ClusterVersion(3, 5, 24)

    let endpoints: [String]
    /// The directory with ca.crt and apiserver-etcd-client.*.
    let certificates: String
    /// Also checks that the certificate may read Kubernetes' keys, in case authentication is on.
    let readsKey: Bool

    /// Everything that kubeadm would object to, one line for each endpoint; empty when it would accept the cluster.
    func refusals() -> [String] {
        let responses = BlockingQueue<[String]>()
        Task { responses.push(await checkEndpoints()) }
        return (responses.takeAll() ?? []).flatMap { $0 }
    }

    private func checkEndpoints() async -> [String] {
        var configuration = ClientConfiguration(endpoints: endpoints)
        configuration.tls = .init(
            trustedCA: certificates + "/ca.crt", certificate: certificates + "/apiserver-etcd-client.crt",
            key: certificates + "/apiserver-etcd-client.key")
        // Otherwise the members would report that the API server has its new certificate.
        configuration.tls?.indicatedName = VerifiedClientCertificate.probeServerName
        do throws(ClientError) {
            let client = try Client(configuration)
            defer { client.close() }
            let refusals = await endpoints.concurrentMap { await refusal($0, client) }.compactMap { $0 }
            if readsKey, refusals.isEmpty {
                _ = try await client.kv.range(RangeRequest(key: Array("/registry/health".utf8)), CallOptions(deadline: .after(.seconds(5))))
            }
            return refusals
        } catch {
            let advice = ". List the same application of the kind kubernetes in the inventory of each cluster, and apply them"
            return ["\(endpoints.joined(separator: ", ")): \(error)" + (error.code == .permissionDenied ? advice : "")]
        }
    }

    private func refusal(_ endpoint: String, _ client: Client) async -> String? {
        do throws(ClientError) {
            let version = try await client.status(of: endpoint, timeout: .seconds(5)).version
            if let release = ClusterVersion(version), release >= Self.minimumVersion { return nil }
            return "\(endpoint) has version \(version), but kubeadm needs \(Self.minimumVersion) or later"
        } catch { return "\(endpoint) is unreachable: \(error)" }
    }
}
