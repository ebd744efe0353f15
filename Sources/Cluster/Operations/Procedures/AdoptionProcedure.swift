// `covey adopt`, its last part: a cluster of etcd that serves, and whose hosts have agents by now, comes under care as it is. Hosts get
// the records that a cluster made by agents has, and copies of the certificates their servers use; no member is touched.

import AgentAPI
import Crypto
import Inventory
import Linux
import Planner
import Primitives
import Protobuf

package struct AdoptionProcedure: Procedure {
    package static let kind = "adopt"

    package init() {}
    package init(recorded arguments: [String]) { self.init() }

    package var arguments: [String] { [] }
    package var requiresAllAgents: Bool { true }

    package func check(_ fleet: Fleet, isResuming: Bool) async throws(OperationError) {
        // With a ledger: it must be that of this cluster. Without: the members must be those of the inventory.
        _ = try await currentLedger(fleet)
    }

    package func steps(_ fleet: Fleet, _ lock: Fleet.LockToken, isResuming: Bool) async throws(OperationError) -> [ProcedureStep] {
        let names = fleet.inventory.voters.map(\.name)
        let certificates = ProcedureStep.step(
            "certificates", "copied from the servers' locations, and tracked for renewals"
        ) {
            fleet, lock throws(OperationError) in try await fleet.issueCertificates(lock, names)
        }
        // Without TLS there are none.
        return (CARole.inUse(fleet.inventory).isEmpty ? [] : [certificates]) + [
            .step("records", "written on every host; the members keep running") { fleet, lock throws(OperationError) in
                var ledger = try await currentLedger(fleet)
                ledger.adopt(fleet.inventory)
                try await fleet.publish(ledger, lock)
            },
            .step("verify", "all members agree on membership, are healthy, and run under their own units") {
                fleet, _ throws(OperationError) in
                for (name, agent) in await fleet.observe().agents.sorted(by: { $0.key < $1.key })
                where names.contains(name) && !agent.hasData {
                    throw OperationError(
                        code: 4,
                        text: "\(name) has no data in \(fleet.inventory.dataDirectory): run covey op abort, correct "
                            + "spec.storage.dataDir, and adopt the cluster again")
                }
                try await fleet.wait(seconds: 60, "not all members are healthy") {
                    let view = await fleet.observe()
                    return names.allSatisfy { view.members[$0]?.isHealthy == true && (view.agents[$0]?.unit?.active ?? "") == "active" }
                }
            },
        ]
    }

    /// Nobody was touched: the records are taken back, and that is all.
    package func rollBack(_ fleet: Fleet, _ lock: Fleet.LockToken) async throws(OperationError) {
        let view = await fleet.observe()
        for name in view.agents.filter({ !$0.value.ledger.isEmpty }).keys.sorted() {
            let request = AgentPB.WriteLedgerRequest(header: lock.header(fleet.cluster, "discard"))
            let _: AgentPB.StepResponse = try await fleet.agents.call(name, RPC.Agent.writeLedger, request, isSafe: false)
        }
    }

    /// The ledger that is there, or the one that says what the members say.
    private func currentLedger(_ fleet: Fleet) async throws(OperationError) -> Ledger {
        if let ledger = await fleet.observe().ledger, ledger.state == .active {
            _ = try await verifyMembers(fleet, ledger)
            return ledger
        }
        let token = "\(fleet.cluster)-\(Hexadecimal.encode(SecureRandom.bytes(8)))"
        var ledger = Ledger.pending(fleet.inventory, token: token)
        ledger.activate(try await verifyMembers(fleet, ledger), at: Int64(Clock.wall() / 1_000_000_000))
        for index in ledger.members.indices { ledger.members[index].wasStarted = true }
        return ledger
    }

    /// Every member lists the inventory's names and URLs. Nothing is written.
    private func verifyMembers(_ fleet: Fleet, _ ledger: Ledger) async throws(OperationError) -> BootstrapVerifier.VerifiedCluster {
        let proof = BootstrapVerifier(memberHTTP: fleet.memberHTTP, hosts: fleet.inventory.voters, ledger: ledger)
        do throws(BootstrapVerifier.Failure) { return try await proof.run(withCanary: false) } catch {
            throw OperationError(
                code: 3, text: "\(error.description)\nCovey queries members through their JSON gateway: see --enable-grpc-gateway.")
        }
    }
}
