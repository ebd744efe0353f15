// Generates instructions for restoring a Kubernetes control plane whose members are static pods. No agents run there, so the text lists the
// commands for each node, with the cluster's own names and paths. All members are restored from the same backup under a new cluster token,
// so that no old member can join them.

package struct StaticPodRestoreGuide: Sendable {
    package struct Member: Sendable, Equatable {
        package var name: String
        package var peerURL: String

        package init(name: String, peerURL: String) {
            self.name = name
            self.peerURL = peerURL
        }
    }

    /// The members listed in the pod's flags, which are those that existed when the pod was created.
    package static func members(of pod: StaticPod) -> [Member] {
        (pod.flags["initial-cluster"] ?? "").split(separator: ",").compactMap { entry in
            let parts = entry.split(separator: "=", maxSplits: 1).map(String.init)
            return parts.count == 2 ? Member(name: parts[0], peerURL: parts[1]) : nil
        }
    }

    package var members: [Member]
    /// The kubelet's manifest directory.
    package var manifests: String
    package var etcd: StaticPod
    package var apiServer: StaticPod
    package var backup: String
    package var token: String
    package var bump: Int64

    package init(
        members: [Member], manifests: String, etcd: StaticPod, apiServer: StaticPod, backup: String, token: String, bump: Int64
    ) {
        self.members = members
        self.manifests = manifests
        self.etcd = etcd
        self.apiServer = apiServer
        self.backup = backup
        self.token = token
        self.bump = bump
    }

    private var data: String { etcd.flags["data-dir"] ?? "/var/lib/etcd" }
    private var aside: String { (manifests.hasSuffix("/manifests") ? String(manifests.dropLast(10)) : manifests + ".") + "/set-aside" }
    /// etcd's own image needs data in etcd's format.
    private var isForEtcd: Bool { !etcd.image.contains("covey") }

    private var ports: String {
        let clients = etcd.flags["listen-client-urls"]?.split(separator: ",").first?.split(separator: ":").last.map(String.init) ?? "2379"
        return "sport = :\(apiServer.flags["secure-port"] ?? "6443") or sport = :\(clients)"
    }

    /// The shell commands, grouped by the machine on which to run them.
    package var text: String {
        let quoted = ShellQuoting.quoted
        let cluster = members.map { "\($0.name)=\($0.peerURL)" }.joined(separator: ",")
        let nodes = members.map(\.name).joined(separator: ", ")
        var lines = [
            "# 1. On \(nodes): stop the API server and etcd.",
            "mkdir -p \(quoted(aside))",
            "mv \(quoted(manifests + "/kube-apiserver.yaml")) \(quoted(manifests + "/etcd.yaml")) \(quoted(aside + "/"))",
            "while ss -Hltn '\(ports)' | grep -q .; do sleep 1; done",
        ]
        for member in members {
            lines += [
                "", "# 2. On \(member.name), with the backup copied there:",
                "mv \(quoted(data)) \(quoted("\(data).before-\(token)"))",
                "covey util snapshot restore \(quoted(backup)) --data-dir \(quoted(data)) --name \(quoted(member.name)) \\",
                "    --initial-cluster \(quoted(cluster)) \\",
                "    --initial-advertise-peer-urls \(quoted(member.peerURL)) --initial-cluster-token \(token) \\",
                "    --bump-revision \(bump) --mark-compacted",
            ]
            if isForEtcd { lines.append("covey util export \(quoted(data)) --in-place") }
        }
        lines += [
            "", "# 3. On \(nodes), after step 2 is done on all nodes: start etcd and the API server.",
            "mv \(quoted(aside + "/etcd.yaml")) \(quoted(aside + "/kube-apiserver.yaml")) \(quoted(manifests + "/"))",
            "", "# 4. When this prints ok, Kubernetes is back. The old data stays in \(data).before-\(token) until you remove it.",
            "kubectl get --raw /readyz",
        ]
        return lines.map { $0 + "\n" }.joined()
    }
}
