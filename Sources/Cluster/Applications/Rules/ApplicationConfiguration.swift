// How to reach the cluster, in an application's own format. Every command that hands out access prints this.

import Inventory

package struct ApplicationConfiguration: Sendable {
    package struct Files: Sendable {
        package var ca: String
        package var certificate: String
        package var key: String

        package init(ca: String, certificate: String, key: String) {
            self.ca = ca
            self.certificate = certificate
            self.key = key
        }

        package init(in directory: String) {
            self.init(ca: directory + "/ca.crt", certificate: directory + "/client.crt", key: directory + "/client.key")
        }
    }

    private let kind: Application.Kind
    private let cluster: String
    /// Client URLs.
    private let endpoints: [String]
    /// Nil leaves them out.
    private let files: Files?
    package var login: (user: String, password: String)?
    /// The endpoint is a connector, so the application must not look for other members.
    package var isLocal = false

    package init(_ kind: Application.Kind, cluster: String, endpoints: [String], files: Files?) {
        self.kind = kind
        self.cluster = cluster
        self.endpoints = endpoints
        self.files = files
    }

    /// The variables of etcdctl.
    package var variables: [(key: String, value: String)] {
        [("ETCDCTL_API", "3"), ("ETCDCTL_ENDPOINTS", endpoints.joined(separator: ","))]
            + (files.map { [("ETCDCTL_CACERT", $0.ca), ("ETCDCTL_CERT", $0.certificate), ("ETCDCTL_KEY", $0.key)] } ?? [])
            + (login.map { [("ETCDCTL_USER", "\($0.user):\($0.password)")] } ?? [])
    }

    package func text(quoting: (String) -> String) -> String {
        switch kind {
        case .generic: "# etcdctl for cluster \(cluster)\n" + variables.map { "export \($0.key)=\(quoting($0.value))\n" }.joined()
        case .patroni: patroni
        case .kubernetes: kubeadm
        }
    }

    private var patroni: String {
        let hosts = endpoints.map { QuotedScalar.text($0.replacing("https://", with: "").replacing("http://", with: "")) }
        var lines = ["hosts: [\(hosts.joined(separator: ", "))]"] + (isLocal ? ["use_proxies: true"] : [])
        if let files { lines += ["protocol: https", "cacert: \(files.ca)", "cert: \(files.certificate)", "key: \(files.key)"] }
        if let login { lines += ["username: \(login.user)", "password: \(QuotedScalar.text(login.password))"] }
        return "etcd3:\n" + lines.map { "  \($0)\n" }.joined()
    }

    private var kubeadm: String {
        let paths = files.map { ["caFile: \($0.ca)", "certFile: \($0.certificate)", "keyFile: \($0.key)"] } ?? []
        return "apiVersion: kubeadm.k8s.io/v1beta4\nkind: ClusterConfiguration\netcd:\n  external:\n"
            + (["endpoints:"] + endpoints.map { "  - \($0)" } + paths).map { "    \($0)\n" }.joined()
    }
}
