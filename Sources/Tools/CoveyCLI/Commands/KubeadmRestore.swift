// `covey kubeadm restore`: like `covey restore`, but the Kubernetes API servers are stopped before and started afterwards. Where
// members are static pods no agent can do this, so the command prints what to type on which node.

import CLI
import CoveyClient
import Crypto
import Linux
import Operations
import Primitives
import Recovery

extension Verb {
    static let restoreControlPlane = Verb.restoring(
        Command(
            "restore", "[BACKUP]", "restore the cluster below a Kubernetes control plane",
            description: """
                Stops the API servers by setting their manifests aside, restores as `covey restore` does, puts the manifests back, and
                waits until each API server is ready. Revisions jump ahead, so that watches and the caches of controllers start anew.
                On a node of a stacked control plane, whose members are static pods, there is no inventory. There the command changes
                nothing: it prints what to type on each node.
                """,
            options: Options.restoring + [
                Option(
                    "manifests", .text, default: "/etc/kubernetes/manifests",
                    "Folder with the manifests of this node, for a stacked control plane.")
            ]),
        pointless: Options.restoringPointless + [.beside("manifests", "file", "to", "confirm", "budget", "through", "dry-run")],
        alone: { typed in
            let folder = typed.values.text("manifests")
            let hasInventory = typed.values.isSet("file") || typed.values.isSet("to") || KeyFile.exists(typed.values.text("file"))
            guard typed.values.isSet("manifests") || !hasInventory && KeyFile.exists(folder + "/kube-apiserver.yaml") else { return nil }
            return StackedControlPlane(folder: folder).printSteps(for: typed.words.first)
        })
}

private struct StackedControlPlane: Sendable {
    let folder: String

    private struct Sight: Sendable {
        var members: [StackedRestore.Member] = []
        var revision: Int64 = 0
    }

    func printSteps(for backup: String?) -> Int32 {
        guard let backup else { return refuse("name a backup: a snapshot file, as etcdctl snapshot save makes them") }
        guard let apiServer = pod("kube-apiserver") else { return refuse("there is no \(folder)/kube-apiserver.yaml") }
        guard let etcd = pod("etcd") else {
            let servers = apiServer.flags["etcd-servers"] ?? "servers that its manifest does not name"
            return refuse("the API server here keeps its data in \(servers). Run this where the inventory of those is: -f cluster.yaml")
        }
        let facts: SnapshotFacts
        do throws(FleetFailure) { facts = try SnapshotFacts(backup) } catch { return refuse(error.text) }
        let asked = BlockingQueue<Sight?>()
        Task { asked.push(await ask(etcd)) }
        let seen = (asked.takeAll() ?? []).compactMap(\.self).first
        let members = seen?.members ?? StackedRestore.members(of: etcd)
        guard !members.isEmpty else { return refuse("\(folder)/etcd.yaml names no members (--initial-cluster)") }
        guard let bump = RevisionJump.bump(restored: facts.revision, seen: seen?.revision ?? 0) else {
            return refuse("there are no revisions left after \(seen?.revision ?? 0)")
        }
        let steps = StackedRestore(
            members: members, manifests: folder, etcd: etcd, apiServer: apiServer, backup: backup,
            token: "restored-\(Hexadecimal.encode(SecureRandom.bytes(6)))", bump: bump)
        let source =
            seen == nil
            ? "The member here does not answer, so this follows its manifest: check that all nodes are named.\n# " : ""
        if Output.isForPrograms.isMarked {
            Output.json([
                "backup": .string(backup), "revision": .number(facts.revision), "records": .number(facts.records),
                "isByManifest": .bool(seen == nil), "steps": .string(steps.text),
            ])
            return 0
        }
        Output.data(
            """
            # \(backup) holds revision \(facts.revision), \(facts.records) records. Everything written after it is lost.
            # \(source)Nothing was changed. `covey` has to be on each node; type there, as root:

            \(steps.text)
            """)
        return 0
    }

    private func refuse(_ text: String) -> Int32 {
        Output.problem(text, of: "kubeadm restore")
        return 2
    }

    private func pod(_ name: String) -> StaticPod? {
        // A user who cannot read the manifest is told that it does not exist: only root can read it, and only root can follow the
        // steps.
        (try? KeyFile.read("\(folder)/\(name).yaml")).map { StaticPod(String(decoding: $0.bytes, as: UTF8.self)) }
    }

    /// Asks the members for their list; nil when none answers. kubeadm's server certificates also work for clients.
    private func ask(_ etcd: StaticPod) async -> Sight? {
        let endpoints = (etcd.flags["advertise-client-urls"] ?? "").split(separator: ",").map(String.init)
        guard !endpoints.isEmpty else { return nil }
        var configuration = ClientConfiguration(endpoints: endpoints)
        if let authority = etcd.flags["trusted-ca-file"], let certificate = etcd.flags["cert-file"], let key = etcd.flags["key-file"] {
            configuration.tls = .init(trustedCA: authority, certificate: certificate, key: key)
        }
        do throws(ClientError) {
            let client = try Client(configuration)
            defer { client.close() }
            let members = try await client.members(timeout: .seconds(5)).filter { !$0.isLearner }
            let revision = try await client.status(of: endpoints[0], timeout: .seconds(5)).revision
            let named = members.compactMap { member in
                member.peerURLs.first.map { StackedRestore.Member(name: member.name, peerURL: $0) }
            }
            return Sight(members: named.sorted { $0.name < $1.name }, revision: revision)
        } catch {
            // The manifest is used instead.
            return nil
        }
    }
}
