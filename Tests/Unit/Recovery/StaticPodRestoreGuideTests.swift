// The instructions for restoring a control plane whose nodes have no agents.

import RecoveryModel
import Testing

@Suite struct StaticPodRestoreGuideTests {
    private let etcd = StaticPod(
        """
        apiVersion: v1
        kind: Pod
        metadata:
          annotations:
            kubeadm.kubernetes.io/etcd.advertise-client-urls: https://10.0.0.1:2379
        spec:
          containers:
          - command:
            - etcd
            - --data-dir=/var/lib/etcd
            - --initial-cluster=cp1=https://10.0.0.1:2380,cp2=https://10.0.0.2:2380
            - --listen-client-urls=https://127.0.0.1:2379,https://10.0.0.1:2379
            - "--name=cp1"
            image: registry.k8s.io/etcd:3.6.5-0
            imagePullPolicy: IfNotPresent
        """)
    private let apiServer = StaticPod("    - --secure-port=6443\n    image: registry.k8s.io/kube-apiserver:v1.34.3\n")

    private func steps(_ etcd: StaticPod, backup: String = "monday.db") -> String {
        StaticPodRestoreGuide(
            members: StaticPodRestoreGuide.members(of: etcd), manifests: "/etc/kubernetes/manifests", etcd: etcd, apiServer: apiServer,
            backup: backup, token: "restored-1", bump: 1_000_000_000
        ).text
    }

    @Test func `flags and image are read from a manifest`() {
        #expect(etcd.flags["name"] == "cp1" && etcd.flags["data-dir"] == "/var/lib/etcd" && etcd.flags.count == 4)
        #expect(etcd.image == "registry.k8s.io/etcd:3.6.5-0")
        #expect(StaticPodRestoreGuide.members(of: etcd).map(\.name) == ["cp1", "cp2"])
        #expect(StaticPodRestoreGuide.members(of: StaticPod("")) == [])
    }

    @Test func `each node has steps of its own, with that cluster's names`() {
        let cluster = "cp1=https://10.0.0.1:2380,cp2=https://10.0.0.2:2380"
        func member(_ name: String, _ url: String) -> String {
            """

            # 2. On \(name), with the backup copied there:
            mv /var/lib/etcd /var/lib/etcd.before-restored-1
            covey util snapshot restore monday.db --data-dir /var/lib/etcd --name \(name) \\
                --initial-cluster \(cluster) \\
                --initial-advertise-peer-urls \(url) --initial-cluster-token restored-1 \\
                --bump-revision 1000000000 --mark-compacted
            covey util export /var/lib/etcd --in-place

            """
        }
        #expect(
            steps(etcd) == """
                # 1. On cp1, cp2: stop the API server and etcd.
                mkdir -p /etc/kubernetes/set-aside
                mv /etc/kubernetes/manifests/kube-apiserver.yaml /etc/kubernetes/manifests/etcd.yaml /etc/kubernetes/set-aside/
                while ss -Hltn 'sport = :6443 or sport = :2379' | grep -q .; do sleep 1; done

                """ + member("cp1", "https://10.0.0.1:2380") + member("cp2", "https://10.0.0.2:2380") + """

                    # 3. On cp1, cp2, after step 2 is done on all nodes: start etcd and the API server.
                    mv /etc/kubernetes/set-aside/etcd.yaml /etc/kubernetes/set-aside/kube-apiserver.yaml /etc/kubernetes/manifests/

                    # 4. When this prints ok, Kubernetes is back. The old data stays in /var/lib/etcd.before-restored-1 until you remove it.
                    kubectl get --raw /readyz

                    """)
    }

    @Test func `Covey's image needs no export, and file names are quoted`() {
        let ours = StaticPod("    - --initial-cluster=a=https://10.0.0.1:2380\n    image: localhost/covey/etcd:3.7.0-covey0.1.0\n")
        let text = steps(ours, backup: "it's monday.db")
        #expect(!text.contains("covey util export"))
        #expect(text.contains(#"restore 'it'\''s monday.db' --data-dir"#))
    }
}
