// Generates inventories from running etcd servers in common layouts: Debian 12's package, kubeadm 1.34, kubespray 2.28 and k0s 1.33, as
// given in their documentation and templates.

import Inventory
import InventorySupport
import JSON
import Testing

@testable import Rules

private func parsed(_ text: String) throws -> Inventory { try inventory(text) }

@Suite struct AdoptionTests {
    /// Settings come from `/etc/default/etcd` and the unit's variables; flags only from DAEMON_ARGS.
    private static func debian(_ name: String, _ address: String, data: String = "/var/lib/etcd/default") -> EtcdProcess {
        EtcdProcess(
            binary: "/usr/bin/etcd", arguments: [],
            environment: [
                "ETCD_NAME=\(name)", "ETCD_DATA_DIR=\(data)", "ETCD_LISTEN_CLIENT_URLS=https://127.0.0.1:2379,https://\(address):2379",
                "ETCD_LISTEN_METRICS_URLS=http://127.0.0.1:9381", "ETCD_CERT_FILE=/etc/etcd/server.crt",
                "ETCD_KEY_FILE=/etc/etcd/server.key",
                "ETCD_CLIENT_CERT_AUTH=true", "ETCD_TRUSTED_CA_FILE=/etc/etcd/ca.crt", "ETCD_PEER_CERT_FILE=/etc/etcd/peer.crt",
                "ETCD_PEER_KEY_FILE=/etc/etcd/peer.key", "ETCD_PEER_TRUSTED_CA_FILE=/etc/etcd/peers.crt",
                "ETCD_QUOTA_BACKEND_BYTES=268435456",
                "ETCD_AUTO_COMPACTION_RETENTION=8",
            ], controlGroups: ["1:name=systemd:/system.slice/etcd.service", "0::/system.slice/etcd.service"])
    }

    private static func member(
        _ name: String, _ address: String, _ process: EtcdProcess?, scheme: String = "https", problem: String = ""
    ) -> AdoptionDraft.Member {
        AdoptionDraft.Member(
            name: name, peerURLs: ["\(scheme)://\(address):2380"], clientURLs: ["\(scheme)://\(address):2379"], process: process,
            problem: problem)
    }

    private static let three = (1...3).map { member("kv\($0)", "10.0.0.\($0)", debian("kv\($0)", "10.0.0.\($0)")) }

    @Test func `one host chooses no setting for the others`() throws {
        var members = Self.three
        members[0].process?.binary = "/srv/etcd"
        members[0].process?.arguments = ["--max-txn-ops=1"]
        let draft = AdoptionDraft("main", members)
        #expect(draft.text == AdoptionDraft("main", Self.three).text && draft.remarks.count == 2, "\(draft.remarks)")
        members[1].process?.binary = "/opt/etcd"
        #expect(AdoptionDraft("main", members).refusals.count == 1)
    }

    @Test func `Debian's service yields an equivalent inventory`() throws {
        let draft = AdoptionDraft("main", Self.three)
        #expect(draft.refusals == [] && draft.remarks == [])
        let inventory = try parsed(draft.text)
        #expect(inventory.voters.map(\.unit) == ["etcd.service", "etcd.service", "etcd.service"])
        #expect(inventory.adoptedUnit(of: "kv2") == "etcd.service")
        #expect(inventory.voters.map(\.peerURL) == ["https://10.0.0.1:2380", "https://10.0.0.2:2380", "https://10.0.0.3:2380"])
        #expect(inventory.dataDirectory == "/var/lib/etcd/default" && inventory.quotaBytes == 268_435_456)
        #expect(inventory.engine == .etcd("/usr/bin/etcd") && inventory.voters[0].metricsPort == 9381)
        // Local clients connect over loopback, which must still work with Covey.
        #expect(inventory.listenAddress == nil && inventory.hosts[0].peerListen == [])
        #expect(inventory.hosts[0].clientListen == ["127.0.0.1", "10.0.0.1"])
        #expect(inventory.compaction == .periodic(8 * 3600 * 1_000_000_000))
        #expect(draft.certificates["kv1"]?["peer-ca.crt"] == "/etc/etcd/peers.crt")
        #expect(draft.certificates["kv1"]?["client.crt"] == "/etc/etcd/server.crt")
    }

    @Test func `metrics addresses are kept, and an existing inventory must not lack any address`() throws {
        var members = Self.three
        members[0].process?.arguments = ["--listen-metrics-urls=http://192.168.9.1:2381,http://10.0.0.1:9379"]
        var draft = AdoptionDraft("main", members)
        let inventory = try parsed(draft.text)
        #expect(inventory.hosts.map(\.metricsListen) == [["192.168.9.1"], [], []])
        #expect(draft.remarks.count == 1 && draft.remarks[0].contains("also listens on http://10.0.0.1:9379"))
        draft.compare(with: inventory, at: "cluster.yaml")
        #expect(draft.refusals == [])

        members[2].process = nil
        draft.compare(with: try parsed(AdoptionDraft("main", members).text), at: "cluster.yaml")
        #expect(draft.refusals.count == 1 && draft.refusals[0].contains("kv3 as it runs: set clientListen"), "\(draft.refusals)")

        members = Self.three
        members[0].process?.arguments = ["--listen-metrics-urls=http://127.0.0.1:9379"]
        draft = AdoptionDraft("main", members)
        draft.compare(with: inventory, at: "cluster.yaml")
        #expect(draft.refusals.count == 1 && draft.refusals[0].contains("kv1 as it runs: set metrics: 9379"), "\(draft.refusals)")
    }

    @Test(arguments: [
        ("etcd.service", "ssh.service", "set unit: etcd.service"), ("10.0.0.3", "10.0.0.9", "set address: 10.0.0.3"),
        ("kv3", "kv4", "does not list the member kv3"), ("kv3", "kv4", "lists kv4 as a voter"),
    ]) func `an existing inventory must name the members as they run`(_ actual: String, _ listed: String, _ refusal: String) throws {
        var draft = AdoptionDraft("main", Self.three)
        draft.compare(with: try parsed(draft.text.replacing(actual, with: listed)), at: "f")
        #expect(draft.refusals.contains { $0.contains(refusal) }, "\(draft.refusals)")
    }

    @Test func `an existing inventory must use TLS as the members do`() throws {
        let plain = AdoptionDraft("main", Self.three.map { Self.member($0.name, $0.address, $0.process, scheme: "http") })
        for (draft, var other) in [(plain, AdoptionDraft("main", Self.three)), (AdoptionDraft("main", Self.three), plain)] {
            other.compare(with: try parsed(draft.text), at: "f")
            #expect(other.refusals.count { $0.contains("set spec.tls.") } == 2, "\(other.refusals)")
        }
    }

    @Test func `cluster-wide settings are compared with an existing inventory`() throws {
        var members = Self.three
        for index in members.indices { members[index].process?.arguments += ["--wal-dir=/srv/wal", "--max-txn-ops=1024"] }
        var draft = AdoptionDraft("main", members)
        draft.compare(with: try parsed(AdoptionDraft("main", Self.three).text), at: "f")
        #expect(draft.refusals == ["f does not describe the members: set spec.storage.walDir: /srv/wal"])
        #expect(draft.remarks.last == "spec.tuning.transactionMax is 128 in f, which replaces the members' 1024 when they are migrated")
    }

    @Test(arguments: ["--max-txn-ops=10240", "--auto-compaction-retention=0s", "--quota-backend-bytes -1"])
    func `a setting that etcd's users commonly have is adopted`(_ arguments: String) throws {
        var members = Self.three
        for index in members.indices { members[index].process?.arguments += arguments.split(separator: " ").map(String.init) }
        let draft = AdoptionDraft("main", members)
        #expect(draft.refusals == [])
        _ = try parsed(draft.text)
    }

    @Test func `after migration to Covey the adopted unit is no longer used`() throws {
        let text = AdoptionDraft("main", Self.three).text
        let inventory = try InventoryDocument(parsing: text).withEngine("covey").inventory
        #expect(inventory.adoptedUnit(of: "kv1") == nil && inventory.voters[0].unit == "etcd.service")
    }

    @Test func `a configuration file overrides everything, and its TLS sections map to flags`() {
        let process = EtcdProcess(
            binary: "/usr/local/bin/etcd", arguments: ["--config-file", "/etc/etcd.yml", "--name=flag"],
            environment: ["ETCD_NAME=variable"],
            file: ["name": "file", "client-transport-security.cert-file": "/a", "peer-transport-security.cert-file": "/b"])
        #expect(process.filePath == "/etc/etcd.yml")
        #expect(process.settings == ["name": "file", "cert-file": "/a", "peer-cert-file": "/b"])
    }

    @Test func `a file's keys count as they do for etcd`() {
        let file = ["client-cert-auth": "true", "clienttlsinfo.crlfile": "/revoked", "socket-options.reuse-port": "true"]
        let process = EtcdProcess(binary: "/usr/local/bin/etcd", arguments: ["--config-file=/etc/etcd.yml"], file: file)
        #expect(process.settings == ["client-crl-file": "/revoked", "socket-reuse-port": "true"])
    }

    @Test func `flags override variables, in every flag syntax`() {
        let process = EtcdProcess(
            binary: "/opt/etcd", arguments: ["--name", "flag", "--client-cert-auth", "-data-dir=/data"],
            environment: ["ETCD_NAME=variable", "ETCD_WAL_DIR=/wal", "ETCD_UNSET="])
        #expect(process.settings == ["name": "flag", "client-cert-auth": "true", "data-dir": "/data", "wal-dir": "/wal"])
    }

    @Test func `a process round-trips through JSON`() {
        var process = Self.debian("kv1", "10.0.0.1")
        #expect(EtcdProcess(process.json) == process)
        process.file = ["name": "kv1"]
        #expect(EtcdProcess(process.json) == process)
    }

    @Test(arguments: [
        ("kubespray", "0::/system.slice/etcd.service", true, EtcdProcess.Supervisor.unit("etcd.service")),
        (
            "kubeadm", "0::/kubepods.slice/kubepods-burstable.slice/kubepods-burstable-pod1.slice/cri-containerd-ab.scope", false,
            EtcdProcess.Supervisor.pod
        ),
        ("k0s", "0::/system.slice/k0scontroller.service", false, EtcdProcess.Supervisor.other("k0scontroller.service")),
        ("docker", "0::/system.slice/docker-ab12.scope", false, EtcdProcess.Supervisor.other("docker-ab12.scope")),
        ("by hand", "0::/user.slice/user-0.slice/session-3.scope", false, EtcdProcess.Supervisor.other("session-3.scope")),
    ])
    func `the supervisor is derived from the control group`(
        _ layout: String, _ group: String, _ isMain: Bool, _ supervisor: EtcdProcess.Supervisor
    ) {
        let process = EtcdProcess(binary: "/usr/local/bin/etcd", arguments: [], controlGroups: [group], isMain: isMain)
        #expect(process.supervisor == supervisor, "\(layout)")
    }

    @Test func `kubeadm's static pod is monitored but never stopped`() throws {
        let pki = "/etc/kubernetes/pki/etcd"
        let process = EtcdProcess(
            binary: "/usr/local/bin/etcd",
            arguments: [
                "--advertise-client-urls=https://10.0.0.1:2379", "--cert-file=\(pki)/server.crt", "--client-cert-auth=true",
                "--data-dir=/var/lib/etcd", "--experimental-initial-corrupt-check=true", "--experimental-watch-progress-notify-interval=5s",
                "--initial-advertise-peer-urls=https://10.0.0.1:2380", "--initial-cluster=cp1=https://10.0.0.1:2380",
                "--key-file=\(pki)/server.key", "--listen-client-urls=https://127.0.0.1:2379,https://10.0.0.1:2379",
                "--listen-metrics-urls=http://127.0.0.1:2381", "--listen-peer-urls=https://10.0.0.1:2380", "--name=cp1",
                "--peer-cert-file=\(pki)/peer.crt", "--peer-client-cert-auth=true", "--peer-key-file=\(pki)/peer.key",
                "--peer-trusted-ca-file=\(pki)/ca.crt", "--snapshot-count=10000", "--trusted-ca-file=\(pki)/ca.crt",
            ], controlGroups: ["0::/kubepods/burstable/pod1/ab"], isMain: false)
        let draft = AdoptionDraft("main", [Self.member("cp1", "10.0.0.1", process)])
        #expect(draft.refusals == [] && draft.remarks.count == 1 && draft.remarks[0].contains("never stops it"), "\(draft.remarks)")
        let inventory = try parsed(draft.text)
        #expect(inventory.watchProgress == 5_000_000_000 && inventory.dataDirectory == "/var/lib/etcd" && inventory.compaction == .off)
        #expect(inventory.voters[0].unit == "kubelet.service" && inventory.voters[0].isMonitoredOnly)
    }

    /// No TLS, as in Patroni guides, and TLS for only clients or only peers.
    @Test(arguments: [("http", "http"), ("http", "https"), ("https", "http")])
    func `a cluster without TLS is adopted with mode none`(_ clients: String, _ peers: String) throws {
        let members = (1...3).map { number in
            let address = "10.0.0.\(number)"
            var process = Self.debian("kv\(number)", address)
            process.environment.removeAll { line in
                let isPeer = line.hasPrefix("ETCD_PEER_")
                let isSecurity = ["_CERT_FILE", "_KEY_FILE", "_CA_FILE", "_CERT_AUTH"].contains { line.contains($0) }
                return isSecurity && (isPeer ? peers : clients) == "http"
            }
            process.environment = process.environment.map { $0.replacing("https:", with: "\(clients):") }
            process.environment.append("ETCD_LISTEN_PEER_URLS=\(peers)://\(address):2380")
            return AdoptionDraft.Member(
                name: "kv\(number)", peerURLs: ["\(peers)://\(address):2380"], clientURLs: ["\(clients)://\(address):2379"],
                process: process)
        }
        let draft = AdoptionDraft("main", members)
        #expect(draft.refusals == [] && draft.text.contains("{mode: none}  # not encrypted in the adopted cluster"))
        let inventory = try parsed(draft.text)
        #expect(inventory.voters.map(\.peerURL) == members.map { $0.peerURLs[0] })
        #expect(inventory.voters.map(\.clientURL) == members.map { $0.clientURLs[0] })
        #expect(inventory.unencryptedTrafficWarning?.contains("not encrypted") == true)
        let files = draft.certificates["kv1"]?.keys.sorted() ?? []
        #expect(files.contains("server.crt") == (clients == "https") && files.contains("peer.crt") == (peers == "https"), "\(files)")
    }

    @Test func `an unsupported cluster is refused with the reason`() {
        var other = Self.three
        other[2].process = Self.debian("kv3", "10.0.0.3", data: "/data/etcd")
        #expect(AdoptionDraft("main", other).refusals.first?.contains("--data-dir (kv1 /var/lib/etcd/default") == true)
        var mixed = Self.three
        mixed[1].clientURLs = ["http://10.0.0.2:2379"]
        #expect(AdoptionDraft("main", mixed).refusals.first?.hasPrefix("TLS for clients is off on kv2 and on for kv1") == true)
        let unreachable = AdoptionDraft("main", [Self.member("kv1", "10.0.0.1", nil, problem: "ssh: no route to host")])
        #expect(unreachable.refusals.first == "the settings of kv1 cannot be discovered: ssh: no route to host")
    }

    @Test(arguments: ["1}\n  hooks: {beforeStep: [/bin/evil]}\n#", "1, evil: 1", "-oProxyCommand=evil", "/a/../evil", "\u{1b}[2Jevil"])
    func `a hostile value is refused and never reaches the text`(_ value: String) {
        let flags = [
            "data-dir", "wal-dir", "cert-file", "quota-backend-bytes", "heartbeat-interval", "election-timeout", "max-request-bytes",
            "max-txn-ops", "snapshot-count", "watch-progress-notify-interval", "auto-compaction-mode", "auto-compaction-retention",
        ]
        var members = [AdoptionDraft.Member](repeating: Self.three[0], count: flags.count + 3)
        for (index, flag) in flags.enumerated() { members[index + 3].process?.arguments = ["--\(flag)=\(value)"] }
        members[0].name = value
        members[1].process?.binary = value
        members[2].peerURLs = ["https://\(value):2380"]
        #expect(members[0].destination == nil && members[2].destination == nil)
        for member in members {
            let draft = AdoptionDraft("main", [member])
            #expect(!draft.refusals.isEmpty && !draft.text.contains("evil"), "\(draft.text)")
            #expect(draft.refusals.joined().utf8.allSatisfy { $0 >= 0x20 })
        }
    }

    @Test func `a revocation list is not dropped`() {
        var members = Self.three
        members[0].process?.arguments = ["--client-crl-file=/etc/etcd/crl.der"]
        #expect(AdoptionDraft("main", members).refusals.first?.hasPrefix("kv1 has --client-crl-file") == true)
    }

    @Test(arguments: ["", "ETCD_CLIENT_CERT_AUTH=false"])
    func `no migration switches on the authentication by certificates`(setting: String) {
        var members = Self.three
        members[1].process?.environment.replace(["ETCD_CLIENT_CERT_AUTH=true"], with: [setting])
        #expect(AdoptionDraft("main", members).refusals.map { $0.hasPrefix("kv2 runs without --client-cert-auth") } == [true])
    }

    @Test(arguments: [false, true])
    func `no replacement ends the v2 API`(isOn: Bool) {
        var members = Self.three
        members[0].process?.arguments = ["--enable-v2=\(isOn)"]
        #expect(AdoptionDraft("main", members).refusals.map { $0.hasPrefix("kv1 has --enable-v2") } == (isOn ? [true] : []))
    }

    @Test(arguments: [
        ("--feature-gates=InitialCorruptCheck=true", false), ("--feature-gates=LeaseCheckpoint=true", true), ("--metrics=basic", false),
        ("--metrics=extensive", true), ("--discovery-srv=example.org", false), ("--initial-election-tick-advance=false", true),
    ])
    func `a flag is reported unless a new member would have the same value`(_ argument: String, _ isReported: Bool) {
        var members = Self.three
        members[0].process?.arguments = [argument]
        #expect(AdoptionDraft("main", members).remarks.contains { $0.hasPrefix("kv1 also has") } == isReported)
    }

    @Test(arguments: [false, true])
    func `a leftover flag that would remove all other members is refused`(isOn: Bool) {
        var members = Self.three
        members[0].process?.arguments = ["--force-new-cluster=\(isOn)"]
        let draft = AdoptionDraft("main", members)
        #expect(draft.refusals.map { $0.hasPrefix("kv1 has --force-new-cluster") } == (isOn ? [true] : []))
        #expect(!draft.remarks.contains { $0.hasPrefix("kv1 also has") })
    }

    @Test func `a directory may end with a slash`() {
        var members = Self.three
        for index in members.indices { members[index].process?.arguments = ["--data-dir=/srv/etcd/"] }
        let draft = AdoptionDraft("main", members)
        #expect(draft.refusals == [] && draft.text.contains("/srv/etcd") && !draft.text.contains("/srv/etcd/"))
    }

    @Test func `a separate port for HTTP is refused`() {
        var members = Self.three
        members[0].process?.arguments = ["--listen-client-http-urls=https://10.0.0.1:2382"]
        #expect(AdoptionDraft("main", members).refusals.map { $0.hasPrefix("kv1 has --listen-client-http-urls") } == [true])
    }

    @Test(arguments: [
        ("peer-cert-allowed-cn", "a,b", #"["a", "b"]"#), ("auth-token", "jwt,ttl=1m", #""jwt,ttl=1m""#), ("auth-token", "", #""""#),
    ])
    func `a restriction of access needs an override first`(_ flag: String, _ value: String, _ yaml: String) {
        var members = Self.three
        members[0].process?.arguments = ["--\(flag)=\(value)"]
        #expect(AdoptionDraft("main", members).refusals.map { $0.hasSuffix("\(flag): \(yaml)") } == [true])
        members[0].overrides = [flag]
        let draft = AdoptionDraft("main", members)
        #expect(draft.refusals == [] && draft.remarks == [])
    }

    @Test func `no client loses its endpoint`() {
        var members = Self.three
        members[0].process?.arguments = ["--listen-client-urls=http://127.0.0.1:2379,https://10.0.0.1:2379"]
        members[1].clientURLs += ["https://192.168.0.2:2379"]
        members[2].clientURLs += ["https://127.0.0.1:2379"]
        let starts = AdoptionDraft("main", members).refusals.map { $0.prefix(19) }
        #expect(starts.sorted() == ["kv1 also listens on", "kv2 also advertises"])
    }

    @Test func `no port is opened wider than it was`() throws {
        var process = Self.debian("kv1", "10.0.0.1")
        process.arguments = ["--listen-client-urls=http://10.0.0.1:2379"]
        var draft = AdoptionDraft("main", [Self.member("kv1", "10.0.0.1", process, scheme: "http")])
        #expect(try parsed(draft.text).hosts[0].peerListen == ["127.0.0.1"])
        draft.compare(with: try parsed(draft.text.replacing("peerListen", with: "clientListen: [0.0.0.0], peerListen")), at: "f")
        #expect(draft.refusals == [#"f does not describe kv1 as it runs: set clientListen: ["10.0.0.1"] for that host"#])
    }

    @Test func `a retention whose effect depends on etcd's version is refused`() {
        var member = Self.three[0]
        member.process?.file = ["auto-compaction-retention": "1"]
        #expect(AdoptionDraft("main", [member]).refusals.contains { $0.contains("has no auto-compaction-mode") })
    }

    @Test func `a flag that an inventory cannot express is reported`() {
        var members = Self.three
        members[0].process?.arguments = ["--max-wals=7"]
        let draft = AdoptionDraft("main", members)
        #expect(draft.refusals == [] && draft.remarks.first?.hasPrefix("kv1 also has --max-wals.") == true, "\(draft.remarks)")
    }
}
