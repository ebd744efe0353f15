// Every remedy is a command line that the parser accepts.

import Advice
import Agent
import CLI
import Connector
import CoveyCLI
import IO
import Linux
import TestSupport
import Testing

@Suite struct RemedyTests {
    private static let tree = SubcommandTree(
        OperatorCommands.all + [ConnectCommand.subcommand] + AgentSubcommands.all(refusal: { _ in nil }))

    private static let reports: [Remedy.Report] = [
        .status, .diagnosis, .statusPage, .preflight, .connections, .diskUsage, .schema, .contexts, .operators, .certificates, .quarantine,
        .backups, .backupIntegrity, .prunableBackups, .auditIntegrity, .operation("a"), .audit(operation: "a"),
        .inventoryProblems("a.yaml"), .clientEnvironment(inventory: "a.yaml"),
    ]
    private static let onAgent: [Remedy.AgentCommand] = [
        .run, .release, .abandonMember, .join(server: "ops:2376", host: "kv1", token: "t", pin: "sha256:0"),
    ]
    private static let changes: [Remedy] = [
        .apply, .pull, .add(host: "kv4"), .rebuild(host: "kv1"), .replace(host: "kv1", with: "kv4"), .remove(hosts: ["kv1", "kv2"]),
        .evict(host: "kv1"), .restart(host: "kv1"), .moveLeader, .adopt, .decommission, .up(inventory: "a.yaml"), .resume(operation: "a"),
        .abort(operation: nil), .pause, .unpause, .upgrade, .rollBack, .finalize, .migrate(engine: "covey"), .signRelease, .backUpNow,
        .planRecovery(excluding: ["kv1", "kv2"], waits: true), .applyRecovery(plan: "a.json"), .restoreBackup("latest", identity: "key"),
        .restoreQuarantine(host: "kv1", entry: "a"), .fetchBackup(revision: "7"), .exportRecoveryKit,
        .importRecoveryKit(path: "a.age", identity: "key"), .enroll(host: "kv1"), .enroll(host: "kv1", .withToken),
        .enroll(host: nil, .reclaiming), .enroll(host: "kv1", .releasing), .enroll(host: "kv1", .reinstalling),
        .renewCertificates(host: "kv1"), .repairCertificates(host: nil), .distributeCAs, .rotateCA(role: "peer", isCompromised: true),
        .requestGrant(name: "ann"), .grantOperator(request: "a"), .acceptGrant("a"), .revokeOperator("ann"), .writeInventory,
        .useContext("main"), .removeContext("main"), .savePlan, .upgradeToBinary, .revokeOperator("ann", rotatingCAs: true),
        .issueCertificate(application: "app"), .issueCertificate(application: "kubeadm"), .revokeCertificate(application: "app"),
        .printEndpoints(application: "app"), .connect(application: "app"), .restoreControlPlane(arguments: "a.db --members a=b"),
    ]
    private static let ofClients: [Remedy.ClientCommand] = [
        .disarmAlarms, .firstWrite, .listMembers, .setQuota, .enableDowngrade(version: "3.5"), .addUser("ann"),
        .saveSnapshot(endpoint: "https://10.0.0.1:2379"),
    ]
    private static let offline = [.verify, .acceptDamage, .importIntoNewDirectory].map { Remedy.offline($0, directory: "data") }
    private static let all =
        changes + offline + reports.map(Remedy.show) + onAgent.map { Remedy.onAgent($0) } + ofClients.map(Remedy.client)

    @Test(arguments: all) func `a remedy can be run as it is printed`(_ remedy: Remedy) throws {
        let line = remedy.command(file: "a.yaml")
        let words = line.replacing("\"$(command -v covey)\"", with: "covey").split(separator: " ").prefix { $0 != ">" }.map(String.init)
        try #require(words.first == "covey")
        guard !["ctl", "util"].contains(words[1]) else {
            // Their parser refuses an unknown command or flag before it shows the help.
            return #expect(Subprocess.run(ExternalTools.covey, words.dropFirst() + ["--help"]).status == 0, "\(line)")
        }
        let parser = CommandLineParser(Self.tree.command, prefixMatching: false, isStrict: true)
        guard case .run(let typed) = try parser.parse(Array(words.dropFirst())) else { throw CancellationError() }
        #expect(Self.tree.usageError(typed) == nil, "\(line)")
    }

    @Test func `advice names the inventory in use, as one word`() {
        let lines = Remedy.fileInUse.withValue("my prod/a.yaml") { ["\(Remedy.apply)", "\(Remedy.show(.diskUsage))"] }
        #expect(lines == ["covey apply -f 'my prod/a.yaml'", "covey ctl du --inventory 'my prod/a.yaml'"])
    }

    @Test func `the list above has every remedy that is a command of Covey`() throws {
        let source = String(decoding: try FileSystem.read(ExternalTools.root + "/Sources/Base/Advice/Remedy.swift"), as: UTF8.self)
        let own = String(decoding: try FileSystem.read(#filePath), as: UTF8.self)
        let cases = Set(source.matches(of: #/\n        case \.(\w+)/#).map(\.output.1))
        #expect(cases.count > 60)
        let others = cases.filter { !own.contains(".\($0)") }.sorted()
        #expect(
            others == [
                "checkConnector", "checkDisk", "findListeners", "listJobs", "mountDisks", "readKernelLog", "reloadUnits", "startAgent",
                "synchronizeClock",
            ])
    }
}
