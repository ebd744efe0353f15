// The advice that comes with a finding or an error, as a value. No other code spells a command line, so a test can check that each one
// exists, and the simulator can follow them. Remedies for the operator's report are chosen on the operator's machine: a host says what is
// wrong, and the text of its advice is never trusted.

package enum Remedy: Sendable, Hashable, CustomStringConvertible {
    // The cluster and its members.
    case apply, savePlan
    /// Replace the inventory file with the one in effect.
    case pull
    case add(host: String)
    case rebuild(host: String)
    case replace(host: String, with: String)
    case remove(hosts: [String])
    case evict(host: String)
    /// Nil for all members.
    case restart(host: String?)
    case moveLeader
    case adopt
    case decommission
    case up(inventory: String)

    // Operations. Without an ID, the open one is meant.
    case resume(operation: String?)
    case abort(operation: String?)
    case pause, unpause

    // Releases.
    case upgrade, upgradeToBinary, rollBack, finalize
    case migrate(engine: String)
    case signRelease

    // Backups and recovery.
    case backUpNow
    case planRecovery(excluding: [String], waits: Bool = false)
    case applyRecovery(plan: String)
    case restoreBackup(String, identity: String? = nil)
    case restoreQuarantine(host: String, entry: String)
    case fetchBackup(revision: String? = nil)
    case exportRecoveryKit
    case importRecoveryKit(path: String = "FILE", identity: String? = nil)

    // Enrollment, certificates and access. Without a host, all are meant.
    case enroll(host: String?, Enrollment = .overSSH)
    case renewCertificates(host: String?)
    case repairCertificates(host: String?)
    case distributeCAs
    case rotateCA(role: String?, isCompromised: Bool = false)
    case requestGrant(name: String?)
    case grantOperator(request: String?)
    case acceptGrant(String?)
    case revokeOperator(String, rotatingCAs: Bool = false)

    // Applications.
    case issueCertificate(application: String)
    case revokeCertificate(application: String)
    /// Print the current endpoints, and record that the application has them.
    case printEndpoints(application: String)
    /// On the application's host.
    case connect(application: String)
    case checkConnector(application: String, host: String)
    /// On each node of a stacked control plane.
    case restoreControlPlane(arguments: String)

    // This machine.
    case writeInventory
    case useContext(String)
    case removeContext(String)

    /// A command that changes nothing.
    case show(Report)
    /// A command of etcdctl.
    case client(ClientCommand)
    /// A command that works on the data directory of a stopped member.
    case offline(OfflineCommand, directory: String)

    // These are carried out on the host.
    case startAgent(host: String, unit: String)
    case restartServer(host: String, unit: String)
    case reloadUnits(host: String)
    case findListeners(host: String)
    case synchronizeClock(host: String)
    case checkDisk(host: String)
    case mountDisks(host: String)
    case readKernelLog(host: String)
    case listJobs(host: String)
    /// `instance` has the arguments that select the agent.
    case onAgent(AgentCommand, instance: [String] = [])

    package enum Enrollment: Sendable, Hashable {
        case overSSH, withToken, reclaiming
        /// With the token that the host has printed.
        case releasing
        /// Also installs this machine's binary.
        case reinstalling
    }

    package enum Report: Sendable, Hashable {
        case status, diagnosis, statusPage, preflight, connections, diskUsage, schema, contexts, operators, certificates, quarantine
        case backups, backupIntegrity, prunableBackups, auditIntegrity
        case operation(String)
        case audit(operation: String?)
        case inventoryProblems(String)
        case clientEnvironment(inventory: String)
    }

    package enum ClientCommand: Sendable, Hashable {
        case disarmAlarms, firstWrite, listMembers, setQuota
        case enableDowngrade(version: String)
        case addUser(String)
        case saveSnapshot(endpoint: String)
    }

    package enum OfflineCommand: Sendable, Hashable {
        case verify, acceptDamage, importIntoNewDirectory
    }

    package enum AgentCommand: Sendable, Hashable {
        case run, release, abandonMember
        case join(server: String, host: String, token: String, pin: String)
    }

    package static let recover = planRecovery(excluding: [])
    package static let restore = restoreBackup("BACKUP")
    package static let defaultFile = "cluster.yaml"
    /// The inventory of the operator's command that is running.
    package static let fileInUse = TaskLocal(wrappedValue: defaultFile)

    /// Whether it repairs a host. Such causes are removed before a command is tried again.
    package var isOnHost: Bool {
        switch self {
        case .startAgent, .restartServer, .reloadUnits, .findListeners, .synchronizeClock, .checkDisk, .mountDisks, .readKernelLog,
            .listJobs:
            true
        default: false
        }
    }

    /// The command line, for the inventory in use.
    package var description: String { command(file: Self.fileInUse.get()) }

    /// The command line. It names the inventory unless that is the default, so that it cannot be run against another cluster by mistake.
    package func command(file: String) -> String {
        func covey(_ words: String?...) -> String {
            (["covey"] + words.compactMap(\.self) + (file == Self.defaultFile ? [] : ["-f", ShellQuoting.quoted(file)])).joined(
                separator: " ")
        }

        // In etcdctl, -f has other meanings.
        func ctl(_ words: String) -> String {
            "covey ctl \(words)" + (file == Self.defaultFile ? "" : " --inventory \(ShellQuoting.quoted(file))")
        }

        switch self {
        case .apply: return covey("apply")
        case .savePlan: return covey("apply --save-plan FILE")
        case .pull: return covey("inventory pull")
        case .add(let host): return covey("member add", host)
        case .rebuild(let host): return covey("member rebuild", host)
        case .replace(let old, let new): return covey("member replace", old, new)
        case .remove(let hosts): return covey("member remove", hosts.joined(separator: " "), "--accept-even")
        case .evict(let host): return covey("host evict", host)
        case .restart(let host): return covey("restart", host)
        case .moveLeader: return covey("member move-leader")
        case .adopt: return covey("adopt")
        case .decommission: return covey("decommission")
        case .up(let inventory): return "covey up \(inventory)"
        case .resume(let id): return covey("op resume", id)
        case .abort(let id): return covey("op abort", id)
        case .pause: return covey("op pause")
        case .unpause: return covey("op unpause")
        case .upgrade: return covey("upgrade")
        case .upgradeToBinary: return covey("upgrade --binary FILE")
        case .rollBack: return covey("release rollback")
        case .finalize: return covey("release finalize")
        case .migrate(let engine): return covey("migrate --to", engine)
        case .signRelease: return "covey release sign BINARY --key KEY"
        case .backUpNow: return covey("backup now")
        case .planRecovery(let excluded, let waits):
            return covey((["recover plan"] + excluded.map { "--exclude \($0)" }).joined(separator: " "), waits ? "--wait 30m" : nil)
        case .applyRecovery(let plan): return covey("recover apply", plan)
        case .restoreBackup(let backup, let identity): return covey("restore", backup, identity.map { "--identity \($0)" })
        case .restoreQuarantine(let host, let entry): return covey("quarantine restore", host, entry)
        case .fetchBackup(let revision): return covey("backup get", revision.map { "--revision \($0)" }, "--to FILE")
        case .exportRecoveryKit: return covey("kit export")
        case .importRecoveryKit(let path, let identity): return covey("kit import", path, identity.map { "--identity \($0)" })
        case .enroll(let host, .overSSH): return covey("host enroll", host)
        case .enroll(let host, .withToken): return covey("host enroll --token", host)
        case .enroll(let host, .reclaiming): return covey("host enroll --reclaim", host)
        case .enroll(let host, .releasing): return covey("host enroll", host, "--release TOKEN")
        case .enroll(let host, .reinstalling): return covey("host enroll", host, "--binary \"$(command -v covey)\"")
        case .renewCertificates(let host): return covey("certs renew", host)
        case .repairCertificates(let host): return covey("certs repair", host)
        case .distributeCAs: return covey("certs distribute-cas")
        case .rotateCA(let role, let isCompromised): return covey("certs rotate-ca", role, isCompromised ? "--compromised" : nil)
        case .requestGrant(let name): return covey("operator request", name)
        case .grantOperator(let request): return covey("operator add", request)
        case .acceptGrant(let grant): return covey("operator accept", grant)
        case .revokeOperator(let name, let rotatingCAs): return covey("operator revoke", name, rotatingCAs ? "--rotate-cas" : nil)
        case .issueCertificate(let name): return name == "kubeadm" ? covey("kubeadm") : covey("certs issue", name, "--overwrite")
        case .revokeCertificate(let name): return covey("certs revoke", name)
        case .printEndpoints(let name): return covey("env --application", name)
        case .connect(let name): return "covey connect \(name) MEMBER"
        case .checkConnector(let name, let host): return "systemctl status covey-connector@\(name) (on \(host))"
        case .restoreControlPlane(let arguments): return "covey kubeadm restore \(arguments)"
        case .writeInventory: return "covey init ADDRESS... > \(Self.defaultFile)"
        case .useContext(let name): return "covey context use \(name)"
        case .removeContext(let name): return "covey context rm \(name)"
        case .show(.diskUsage): return ctl(Report.diskUsage.words)
        case .show(let report): return report.takesFile ? covey(report.words) : "covey \(report.words)"
        case .client(let command): return ctl(command.words)
        case .offline(.verify, let directory): return "covey util verify \(directory)"
        case .offline(.acceptDamage, let directory): return "covey util accept-damage \(directory)"
        case .offline(.importIntoNewDirectory, let directory): return "covey util import \(directory) --data-dir NEW"
        case .startAgent(let host, let unit), .restartServer(let host, let unit): return "systemctl restart \(unit) (on \(host))"
        case .reloadUnits(let host): return "systemctl daemon-reload (on \(host))"
        case .findListeners(let host): return "ss -ltnp (on \(host))"
        case .synchronizeClock(let host): return "timedatectl set-ntp true (on \(host))"
        case .checkDisk(let host): return "df -h /var/lib/covey /var/lib/covey-agent /etc/covey (on \(host))"
        case .mountDisks(let host): return "mount -a (on \(host))"
        case .readKernelLog(let host): return "journalctl -k -n 100 (on \(host))"
        case .listJobs(let host): return "systemctl list-jobs (on \(host))"
        case .onAgent(let command, let instance): return (["covey agent"] + command.words + instance).joined(separator: " ")
        }
    }
}

extension Remedy.Report {
    fileprivate var takesFile: Bool {
        switch self {
        case .schema, .contexts, .inventoryProblems, .clientEnvironment: false
        default: true
        }
    }

    fileprivate var words: String {
        switch self {
        case .status: "status"
        case .diagnosis: "doctor"
        case .statusPage: "ui"
        case .preflight: "host preflight"
        case .connections: "certs verify"
        case .diskUsage: "du"
        case .schema: "inventory schema"
        case .contexts: "context ls"
        case .operators: "operator ls"
        case .certificates: "certs ls"
        case .quarantine: "quarantine ls"
        case .backups: "backup ls"
        case .backupIntegrity: "backup verify"
        case .prunableBackups: "backup prune --dry-run"
        case .auditIntegrity: "op audit --verify"
        case .operation(let id): "op show \(id)"
        case .audit(let id): "op audit" + (id.map { " --op \($0)" } ?? "")
        case .inventoryProblems(let path): "inventory validate \(path)"
        case .clientEnvironment(let inventory): "env \(inventory)"
        }
    }
}

extension Remedy.ClientCommand {
    fileprivate var words: String {
        switch self {
        case .disarmAlarms: "alarm disarm"
        case .firstWrite: "put greeting hello"
        case .saveSnapshot(let endpoint): "snapshot save rescued.db --endpoints=\(ShellQuoting.quoted(endpoint))"
        case .listMembers: "member list"
        case .setQuota: "quota set PREFIX SIZE"
        case .enableDowngrade(let version): "downgrade enable \(version)"
        case .addUser(let name): "user add \(name) --no-password"
        }
    }
}

extension Remedy.AgentCommand {
    fileprivate var words: [String] {
        switch self {
        case .run: []
        case .release: ["release"]
        case .abandonMember: ["uninstall", "--abandon-member"]
        case .join(let server, let host, let token, let pin):
            ["join", "--server", server, "--host", host, "--token", token, "--ca-pin", pin]
        }
    }
}

extension [Remedy] {
    /// The alternatives, the preferred one first.
    package func text(file: String) -> String { map { $0.command(file: file) }.joined(separator: "   or   ") }
}
