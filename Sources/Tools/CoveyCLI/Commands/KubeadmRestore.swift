// `covey kubeadm restore`: like `covey restore`, but the Kubernetes API servers are stopped before and started afterwards. Where
// members are static pods no agent can do this, so the command prints what to type on which node.

import CLI
import CoveyClient
import Crypto
import IO
import Linux
import Operations
import Primitives
import RecoveryModel

extension Subcommand {
    static let restoreControlPlane = Subcommand.restoring(
        Command(
            "restore", "[BACKUP]", "restore the etcd cluster of a Kubernetes control plane",
            description: """
                Stops the API servers by moving their manifests aside, restores like `covey restore`, moves the manifests back, and
                waits until each API server is ready. The revision is bumped, so that watches restart and controllers rebuild their
                caches.
                A stacked control plane, whose members are static pods, has no inventory. There the command changes nothing and
                prints the commands to run on each node.
                """,
            options: CommonOptions.restoring + [
                Option(
                    "manifests", .text, default: "/etc/kubernetes/manifests",
                    "Directory with this node's static pod manifests, for a stacked control plane.")
            ]),
        unusedOptions: CommonOptions.restoreOptionChecks + [
            .conflicts(
                "manifests", "file", "to", "yes", "exclude", "from-cluster", "catch-up-timeout", "remote-shell", "dry-run", "successor")
        ],
        alone: { typed in
            let directory = typed.values.text("manifests")
            let hasInventory = typed.values.isSet("file") || typed.values.isSet("to") || FileSystem.mayExist(typed.values.text("file"))
            guard typed.values.isSet("manifests") || !hasInventory && FileSystem.mayExist(directory + "/kube-apiserver.yaml") else {
                return nil
            }
            return StackedControlPlane(directory: directory).printSteps(for: typed.arguments.first)
        })
}

private struct StackedControlPlane: Sendable {
    let directory: String

    private struct ObservedMembers: Sendable {
        var members: [StaticPodRestoreGuide.Member] = []
        var revision: Int64 = 0
    }

    func printSteps(for backup: String?) -> Int32 {
        guard let backup else { return refuse("specify a backup: a snapshot file written by etcdctl snapshot save") }
        let (apiServer, etcd): (StaticPod?, StaticPod?)
        do throws(SystemError) { (apiServer, etcd) = (try pod("kube-apiserver"), try pod("etcd")) } catch {
            return refuse("\(error); run this command as root")
        }
        guard let apiServer else { return refuse("there is no \(directory)/kube-apiserver.yaml") }
        guard let etcd else {
            let servers = apiServer.flags["etcd-servers"] ?? "etcd servers that its manifest does not list"
            return refuse(
                "this node's API server stores its data in \(servers). Run this command with that cluster's inventory: -f cluster.yaml")
        }
        let facts: SnapshotFileInfo
        do throws(OperationError) { facts = try SnapshotFileInfo(backup) } catch { return refuse(error.text) }
        let asked = BlockingQueue<ObservedMembers?>()
        Task { asked.push(await queryMembers(etcd)) }
        let seen = (asked.takeAll() ?? []).compactMap(\.self).first
        let members = seen?.members ?? StaticPodRestoreGuide.members(of: etcd)
        guard !members.isEmpty else { return refuse("\(directory)/etcd.yaml names no members (--initial-cluster)") }
        guard let bump = RevisionBump.bump(restored: facts.revision, seen: seen?.revision ?? 0) else {
            return refuse("revision \(seen?.revision ?? 0) is too close to the maximum to be bumped")
        }
        let steps = StaticPodRestoreGuide(
            members: members, manifests: directory, etcd: etcd, apiServer: apiServer, backup: backup,
            token: "restored-\(Hexadecimal.encode(SecureRandom.bytes(6)))", bump: bump)
        let source =
            seen == nil
            ? "The local member is unreachable, so these steps are based on its manifest: check that all nodes are listed.\n# " : ""
        if TerminalOutput.isJSONMode.isSet {
            TerminalOutput.json([
                "backup": .string(backup), "revision": .number(facts.revision), "records": .number(facts.records),
                "isByManifest": .bool(seen == nil), "steps": .string(steps.text),
            ])
            return 0
        }
        TerminalOutput.data(
            """
            # \(backup) holds revision \(facts.revision), \(facts.records) records. Everything written after it is lost.
            # \(source)Nothing was changed. `covey` must be installed on each node; run there, as root:

            \(steps.text)
            """)
        return 0
    }

    private func refuse(_ text: String) -> Int32 {
        TerminalOutput.problem(text, of: "kubeadm restore")
        return 2
    }

    private func pod(_ name: String) throws(SystemError) -> StaticPod? {
        try FileSystem.readIfExists("\(directory)/\(name).yaml").map { StaticPod(String(decoding: $0, as: UTF8.self)) }
    }

    /// Asks the members for their list; nil if none responds. kubeadm's server certificates also work for clients.
    private func queryMembers(_ etcd: StaticPod) async -> ObservedMembers? {
        let endpoints = (etcd.flags["advertise-client-urls"] ?? "").split(separator: ",").map(String.init)
        guard !endpoints.isEmpty else { return nil }
        var configuration = ClientConfiguration(endpoints: endpoints)
        if let ca = etcd.flags["trusted-ca-file"], let certificate = etcd.flags["cert-file"], let key = etcd.flags["key-file"] {
            configuration.tls = .init(trustedCA: ca, certificate: certificate, key: key)
        }
        do throws(ClientError) {
            let client = try Client(configuration)
            defer { client.close() }
            let members = try await client.members(timeout: .seconds(5)).filter { !$0.isLearner }
            let revision = try await client.status(of: endpoints[0], timeout: .seconds(5)).revision
            let named = members.compactMap { member in
                member.peerURLs.first.map { StaticPodRestoreGuide.Member(name: member.name, peerURL: $0) }
            }
            return ObservedMembers(members: named.sorted { $0.name < $1.name }, revision: revision)
        } catch {
            // The manifest is used instead.
            return nil
        }
    }
}
