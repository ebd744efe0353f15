// The choices that a seed makes for its cluster's inventory.

struct Layout {
    static let externalDirectory = "/etc/pki/etcd"
    static let adoptedUnit = "etcd.service"

    var uid = "0123456789abcdef0123456789abcdef"
    var network = "10.0.0."
    var voters = 3
    var spares = 2
    var hasAuthentication = false
    var hasSeparateLog = false
    var hasBackups = false
    /// The operator issues the members' certificates, and the hosts have no intermediate CAs.
    var operatorIssues = false
    var hasExternalPeerCA = false
    /// The cluster runs etcd without TLS before Covey arrives.
    var isAdopted = false
    /// Upgrades name a binary on the operator's machine, instead of using the hosts' packages.
    var usesArtifacts = false
    var policy = "minTolerance: 0"

    var data: String { isAdopted ? "/var/lib/etcd" : "/var/lib/covey/\(World.name)" }
    var member: String { data + "/member" }
    var log: String { hasSeparateLog ? "/srv/wal/\(World.name)" : member + "/wal" }

    var inventory: String {
        let hosts = (1...voters + spares).map { number in
            let role = number > voters ? "role: spare" : isAdopted ? "role: voter, unit: \(Self.adoptedUnit)" : "role: voter"
            return "    kv\(number): {address: \(network)\(number), zone: z\((number - 1) % 3), \(role)}\n"
        }
        let settings: [(isSet: Bool, text: String)] = [
            (true, "server:\n    engine: \(isAdopted ? "etcd" : "covey")"),
            (true, "tuning: {snapshotEntries: 10000}"),
            (true, "policy: {\(policy)}"),
            (true, "storage: {dataDir: \(data)\(hasSeparateLog ? ", walDir: \(log)" : "")}"),
            (hasAuthentication, "auth: {enabled: true}"),
            (hasBackups, "backup: {targets: {near: /srv/backup}}"),
            (operatorIssues, "tls: {renewal: operator}"),
            (hasExternalPeerCA, "tls: {peerCA: {mode: external, directory: \(Self.externalDirectory)}}"),
            (isAdopted, "tls: {clientCA: {mode: none}, peerCA: {mode: none}}"),
        ]
        return "metadata: {name: \(World.name), uid: \"\(uid)\"}\nspec:\n  hosts:\n" + hosts.joined()
            + settings.filter(\.isSet).map { "  \($0.text)\n" }.joined()
    }
}
