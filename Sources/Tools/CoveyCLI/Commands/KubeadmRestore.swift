// `covey kubeadm restore`: restores this node's member of a stacked control plane (ADR 55). The nodes do not talk to each other. They agree
// because they have the same snapshot, member list and ID, from which each derives the new cluster. Every step can be repeated.

import Advice
import CLI
import CoveyClient
import Formats
import GRPC
import Glibc
import IO
import Inventory
import JSON
import Linux
import Operations
import Primitives
import RecoveryModel
import Rules
import StateMachine

extension Subcommand {
    static let restoreControlPlane = Subcommand(
        Command(
            "restore", "SNAPSHOT", "restore this node of a stacked control plane from a snapshot",
            description: """
                For members that are kubeadm's static pods; an external cluster uses `covey restore`. Run it with sudo.
                Without --id, it changes nothing, shows what would be lost, and prints the command to run on each node, in any order.
                That command keeps the node's old data beside the new, and verifies the result. API servers and controllers keep running.
                Exit codes: 0 this node is restored, 3 refused and nothing changed, 4 stopped midway: run it again.
                """,
            options: [
                Option("members", .text, "All members of the restored cluster, as NAME=PEER-URL,..., with the names of their nodes."),
                Option("id", .text, "Identifies the restore on all nodes. The command prints it if it is left out."),
                Option("manifests", .text, default: "/etc/kubernetes/manifests", "The directory of this node's static pods."),
                CommonOptions.keepLeases,
            ])
    ) { typed in
        do {
            guard let snapshot = typed.arguments.first, typed.arguments.count == 1 else {
                throw OperationError(.usage, text: "specify a snapshot file, as `etcdctl snapshot save` writes it")
            }
            let restore = try StackedRestore(snapshot: StateDirectory.absolute(snapshot), typed.values)
            if typed.values.isSet("id") { try restore.run(id: typed.values.text("id")) } else { try restore.showPlan() }
            return 0
        } catch { return CommandFailure.report(error, of: typed.name) }
    }
}

private struct StackedRestore {
    /// The new revision follows from the time, because a node cannot know how far the others have got, or an earlier restore.
    private static let revisionsPerSecond: Int64 = 100_000
    /// Above the known revision. A larger one would outrun the clock, on which a later restore without a quorum depends.
    private static let margin = revisionsPerSecond
    private static let keptPrefix = "member.before-"

    private let path: String
    private let values: OptionValues
    private let member: StaticMember
    private let members: [(name: String, peerURL: String)]
    private let snapshot: SnapshotFileInfo
    private var dropsLeases: Bool { !values.bool("keep-leases") }
    private var memberList: String { members.map { "\($0.name)=\($0.peerURL)" }.joined(separator: ",") }

    init(snapshot path: String, _ values: OptionValues) throws {
        self.path = path
        self.values = values
        member = try StaticMember(manifests: values.text("manifests"))
        members = try Self.parse(values.text("members"), member)
        snapshot = try SnapshotFileInfo(path)
    }

    private static func parse(_ text: String, _ member: StaticMember) throws(OperationError) -> [(name: String, peerURL: String)] {
        let own = "\(member.name)=\(member.peerURL)"
        guard !text.isEmpty else {
            let known = member.state()?.members.map { "\($0.name)=\($0.peerURL)" }.sorted().joined(separator: ",")
            throw OperationError(
                .usage,
                text: known.map { "list the members. At present, they are: --members \($0)" }
                    ?? "list all members, with --name and --initial-advertise-peer-urls from each node's etcd.yaml: --members \(own),...")
        }
        let parsed: InitialCluster
        do { parsed = try InitialCluster.parse(text) } catch { throw OperationError(.usage, text: "--members: \(error)") }
        let members = parsed.members.map { (name: $0.name, peerURL: $0.urls.map(\.description).joined(separator: ",")) }
        guard parsed.members.allSatisfy({ $0.urls.count == 1 }), Set(members.map(\.peerURL)).count == members.count else {
            throw OperationError(.usage, text: "--members must list each name and each URL once")
        }
        guard members.contains(where: { $0 == (member.name, member.peerURL) }) else {
            throw OperationError(.refused, text: "--members lacks this node's member, which is \(own)")
        }
        return members.sorted { $0.name < $1.name }
    }

    /// The revision, and a digest of everything that the nodes must have in common.
    private func id(revision: Int64) -> String {
        "\(revision)-\(InventoryHash.of("\(revision) \(snapshot.sha256) \(memberList) \(dropsLeases)").prefix(12))"
    }

    /// The highest revision that this node is known to have had, except through the restore `id`.
    private func knownRevision(_ state: StaticMember.State?, except id: String = "") throws(SystemError) -> Int64 {
        let ids = try FileSystem.namesIfExists(in: member.data).filter { $0.hasPrefix(Self.keptPrefix) }.map {
            $0.dropFirst(Self.keptPrefix.count)
        }
        return ids.filter { $0 != id }.compactMap { Int64($0.prefix { $0 != "-" }) }.reduce(state?.revision ?? 0, max)
    }

    func showPlan() throws(SystemError) {
        let state = member.state()
        let highest = min(max(snapshot.revision, try knownRevision(state)), RevisionBump.revisionMax) + Self.margin
        let id = id(revision: max(highest, Int64(Clock.wall() / 1_000_000_000) * Self.revisionsPerSecond))
        let options = (dropsLeases ? [] : ["--keep-leases"]) + (values.isSet("manifests") ? ["--manifests", values.text("manifests")] : [])
        let arguments = ([path, "--members", memberList] + options + ["--id", id]).map(ShellQuoting.quoted).joined(separator: " ")
        let command = Remedy.restoreControlPlane(arguments: arguments).description
        let omitted = (state?.members ?? []).map(\.name).filter { name in !members.contains { $0.name == name } }.joined(separator: ", ")
        let warning =
            state == nil
            ? "This node's member cannot be read, so check that no node is missing. One that is would keep serving the old data."
            : omitted.isEmpty ? nil : "NOT LISTED: \(omitted). Stop etcd and the API server there, or they keep serving the old data."
        let moved = (state?.members ?? []).compactMap { present in
            members.first { $0.name == present.name && $0.peerURL != present.peerURL }.map {
                "CHECK THE URL of \($0.name): you have given \($0.peerURL), but at present it is \(present.peerURL)."
            }
        }
        let warnings = ([warning].compactMap(\.self) + moved).map { "  - \($0)\n" }.joined()
        if values.asJSON { TerminalOutput.json(["revision": .number(snapshot.revision), "id": .string(id), "command": .string(command)]) }
        TerminalOutput.data(
            """
            The control plane will be restored from \(path), which holds revision \(snapshot.revision), \(snapshot.records) records:
              - LOST: everything that was written after it. Each node keeps its old data in \(member.data).
            \(LeaseNotice.text(snapshot.leasedKeys, areDropped: dropsLeases))\(warnings)\
            Nothing was changed. Copy the snapshot to the same path on \(members.map(\.name).joined(separator: ", ")), and run on each:
              sudo \(command)

            """)
    }

    func run(id: String) throws {
        guard let revision = Int64(id.prefix { $0 != "-" }), id == self.id(revision: revision), revision > snapshot.revision + 1 else {
            throw OperationError(.refused, text: "the snapshot, the members or --keep-leases differ from those for which --id was printed")
        }
        let founders = InitialMembers(token: "restored-\(id)", members: members.map { ($0.name, [$0.peerURL]) })
        guard let own = founders.member(named: member.name) else { unreachable("the list has this node's member") }
        let identity = WALMemberIdentity(member: own.id, cluster: founders.cluster)
        let staging = "\(member.data)/.restore-\(id)"
        let kept = "\(member.data)/\(Self.keptPrefix)\(id)"
        if try !holds(identity, in: member.data) {
            if try knownRevision(member.state(), except: id) >= revision {
                throw OperationError(.refused, text: "this node is past revision \(revision), so the ID is outdated. Run this without --id")
            }
            if try !holds(identity, in: staging + "/data") { try stage(in: staging, id: id, revision: revision) }
            try stoppingMidway {
                try member.stop()
                if try FileSystem.exists(member.data + "/member") { try FileSystem.rename(member.data + "/member", to: kept) }
                try FileSystem.rename(staging + "/data/member", to: member.data + "/member")
                try FileSystem.syncDirectory(member.data)
            }
        }
        try stoppingMidway {
            try member.start()
            if try FileSystem.exists(staging) { try FileSystem.removeTree(staging) }
            if try FileSystem.exists(kept) { TerminalOutput.error("the old data is in \(kept), until you delete it\n") }
            try verify(founders, revision: revision)
        }
    }

    private func holds(_ identity: WALMemberIdentity, in directory: String) throws(SystemError) -> Bool {
        try WALMemberIdentity(log: directory + "/member/wal", on: LinuxDisk()) == identity
    }

    private func stoppingMidway(_ body: () throws -> Void) throws(OperationError) {
        do { try body() } catch {
            throw OperationError(.stopped, text: "STOPPED: \(OperationError(error).text)\nRun the same command again")
        }
    }

    /// Inside the data directory, which may be a mount point. The member still runs.
    private func stage(in staging: String, id: String, revision: Int64) throws {
        guard let binary = MemberProcess.ownBinary() else {
            throw OperationError(text: "cannot find the covey binary through /proc/self/exe")
        }
        TerminalOutput.error("building the new data\n")
        if try FileSystem.exists(staging) { try FileSystem.removeTree(staging) }
        try FileSystem.makeDirectories(staging)
        let words = [
            "snapshot", "restore", path, "--data-dir", staging + "/data", "--name", member.name, "--initial-cluster", memberList,
            "--initial-advertise-peer-urls", member.peerURL, "--initial-cluster-token", "restored-\(id)", "--bump-revision",
            String(revision - snapshot.revision), "--mark-compacted",
        ]
        let response = OfflineToolRunner(binary: binary, isUnit: false).run(
            words + (dropsLeases ? ["--drop-leases"] : []) + (member.runsEtcd ? ["--for-etcd"] : []))
        guard response.succeeded else {
            try FileSystem.removeTree(staging)
            throw OperationError(.refused, text: response.errorMessage)
        }
        // The pod may run as another user than root.
        guard let owner = try FileSystem.statusIfExists(member.data + "/member"), owner.user != geteuid() else { return }
        let outcome = try PipedProcess.run(["chown", "-R", "-h", "\(owner.user):\(owner.group)", staging + "/data/member"], input: [])
            .outcome
        guard outcome == .exited(0) else { throw OperationError(text: "chown has failed: \(outcome)") }
    }

    /// A member serves no client without a quorum, so its peer port shows whose data it runs. The nodes can then be restored one by one.
    private func verify(_ founders: InitialMembers, revision: Int64) throws {
        let ids = Set(founders.members.map(\.id.rawValue))
        try StaticMember.wait("the kubelet has not started the member. See: crictl ps -a") {
            try member.memberIDs(at: member.peerURL) == ids
        }
        let waiting = try members.filter { try $0.name != member.name && member.memberIDs(at: $0.peerURL) != ids }.map(\.name)
        let rest = "Now run the same command, with this --id, on \(waiting.joined(separator: ", "))."
        let hasQuorum = 2 * waiting.count < members.count
        var hasAlarm = false
        var needsLogin = false
        if hasQuorum {
            try StaticMember.wait("most nodes are restored, but this member does not serve. Check that the others reach \(member.peerURL)")
            {
                do throws(ClientError) {
                    let state = try member.readState()
                    hasAlarm = state.hasAlarm
                    return state.cluster == founders.cluster.rawValue && state.revision >= revision
                } catch {
                    needsLogin = error.is(EtcdError.permissionDenied) || error.is(EtcdError.userEmpty)
                    return needsLogin
                }
            }
        }
        if hasAlarm {
            TerminalOutput.error("! WRITES ARE REFUSED, because the snapshot has an alarm. To clear it: docs/how-to/kubernetes.md\n")
        }
        let isServing: JSONValue = needsLogin ? .null : .bool(hasQuorum)
        if values.asJSON { TerminalOutput.json(["isServing": isServing, "waiting": .array(waiting.map { .string($0) })]) }
        let state =
            needsLogin
            ? "but requires a login, so check yourself that it accepts writes"
            : hasQuorum ? "and serves" : "and serves as soon as most members are"
        TerminalOutput.data("\(member.name) is restored, \(state). \(waiting.isEmpty ? "All members run the restored data." : rest)\n")
    }
}
