// Decides whether members may change their engine now. No member is stopped without it, be it in a migration, a revert or an abort,
// because the installed etcd, the cluster's version, the store's size and the local overrides can all change meanwhile (ADR 58).

import Advice
import AgentProtocol
import Inventory
import Protobuf
import Rules

package struct MigrationGate {
    private let coordinator: Coordinator
    private let view: ClusterView
    private let target: Inventory

    package init(_ coordinator: Coordinator, _ view: ClusterView, to target: Inventory) {
        self.coordinator = coordinator
        self.view = view
        self.target = target
    }

    private var voters: [String] { (view.ledger?.voters ?? []).map(\.name) }

    /// `isOnTrial`: the member has not served with its present engine yet, so the cluster's version cannot have risen through it.
    package func check(_ names: [String], isOnTrial: Bool = false) async throws(OperationError) {
        let changing = names.filter { view.agents[$0]?.engine != target.engine.name || view.members[$0]?.isHealthy != true }
        guard !changing.isEmpty else { return }
        let isFailedTrial = isOnTrial && !changing.contains { view.members[$0]?.isHealthy == true }
        if let obstacle = try await versionObstacle(for: changing, isFailedTrial: isFailedTrial) {
            throw OperationError(.refused, text: "ENGINE: \(obstacle)")
        }
        if !isFailedTrial { try checkQuota() }
        for name in changing { try await checkHost(name) }
    }

    private func checkHost(_ name: String) async throws(OperationError) {
        let request = AgentPB.DescribeRequest(engine: target.engine.name)
        do throws(OperationError) {
            let _: AgentPB.DescribeResponse = try await coordinator.agents.call(name, RPC.Agent.describe, request)
        } catch { throw OperationError(.refused, text: "HOSTS: \(error.text)") }
    }

    private func versionObstacle(for names: [String], isFailedTrial: Bool) async throws(OperationError) -> String? {
        guard let path = target.installedBinary else { return nil }
        let cluster = await coordinator.agents.clusterVersion(voters)
        var installed: [String: String] = [:]
        for name in names {
            installed[name] = try await coordinator.agents.describe(name, binary: path, coordinator.environment.runtime).facts.engineVersion
        }
        // An etcd that is down may return, with the cluster's version.
        let running = voters.filter { view.agents[$0]?.engine == "etcd" }.map { name in
            view.members[name]?.facts.flatMap { $0.version.isEmpty ? nil : $0.version } ?? cluster
        }.filter { !$0.isEmpty }
        // Such a member has nothing to lose, so it is only kept from harming the others.
        if isFailedTrial { return EngineMigrationCheck.conflict(of: installed, with: running, cluster: cluster) }
        // Members that have served with Covey alone have at least this version, even if none responds now.
        let isSilent = cluster.isEmpty && !view.members.values.contains(where: \.isHealthy)
        return EngineMigrationCheck.toEtcd(isSilent ? "3.5.0" : cluster, installed, beside: running, path: path).obstacle
    }

    /// Each engine rounds some values up to whole pages, so the same data can count twice as much as it does on the member that packs it
    /// best. A single member beyond the quota would make the whole cluster refuse writes.
    private func checkQuota() throws(OperationError) {
        let sizes = voters.compactMap { view.members[$0]?.facts?.storeBytesInUse.bounded }.filter { $0 > 0 }
        guard let used = sizes.min(), 2 * used > target.quotaBytes else { return }
        let mebibytes = used >> 20
        let returnsToUnits = voters.contains { target.adoptedUnit(of: $0) != nil }
        throw OperationError(
            .refused,
            text: "QUOTA: the store has \(mebibytes) MiB, and the other engine may count up to twice as much, which exceeds the quota of "
                + "\(target.quotaBytes >> 20) MiB.\nFirst raise spec.storage.quota to \(3 * mebibytes)MiB or more"
                + (returnsToUnits ? ", and --quota-backend-bytes in the members' units to the same" : "")
                + ". End any open operation, and run: \(Remedy.migrate(engine: target.engine.name).command(file: coordinator.file))")
    }
}
