// The end of a seed with a healthy cluster: something that the years have left behind must have no effect on it (ADR 50).

import Advice
import AgentProtocol
import Inventory
import Operations
import Protobuf
import Rules

struct Leftovers {
    private let user: Operator
    private var world: World { user.world }
    private var voters: [SimulatedHost] { user.machine.file.inventory.voters.map { world.host($0.name) } }

    init(_ user: Operator) { self.user = user }

    func run() async {
        let episodes = [discardSpare, useExpiredKey, useRevokedKey, useStateOfSuccessor]
        do { try await episodes[world.rotating(among: episodes.count)]() } catch { world.violation("without any fault: \(error)") }
    }

    /// Somebody has declared the cluster dead and restored it elsewhere, and now uses that state directory with the original's inventory.
    private func useStateOfSuccessor() async throws {
        guard let original = voters[0].record, var membership = original.membership else { return }
        let elsewhere = try InventoryDocument(parsing: original.inventory.text.replacing("10.0.0.", with: "10.8.0."))
        var content = ClusterRecord(uid: World.uid, inventory: elsewhere)
        content.origin = ~original.origin
        content.end(membership.timeline)
        membership.token = "successor"
        membership.clusterID = "0000000000000001"
        for host in elsewhere.inventory.voters { membership.update(host.name) { $0.peerURL = host.peerURL } }
        // It may have been decommissioned since.
        content.membership = world.dice.oneIn(3) ? nil : membership
        let successor = try VerifiedRecord(signing: content, with: SimulatedSignatures(principal: .operator(""), uid: World.uid))

        let colleague = Operator(world: world, machine: Workstation(.operator(""), user.machine.file))
        colleague.machine.record = successor
        for remedy in [Remedy.apply, .pause, .restart(host: nil), .recover, .restore, .decommission] {
            await colleague.run(.remedy(remedy))
        }
        await offer(successor, by: .operator(""))
        for host in voters where host.record?.origin != original.origin || host.server == nil {
            world.violation("a copy of the cluster has changed \(host.name)")
        }
    }

    private func useExpiredKey() async throws { try await forgeRecord(as: SimulatedSignatures.expiredOperator) }

    private func useRevokedKey() async throws {
        let former = Principal.operator("bob")
        var certificate = AgentPB.IssuedCertificate()
        certificate.ca = "agent"
        certificate.owner = "operator bob"
        certificate.serial = SimulatedSignatures.serial(of: former)
        certificate.notAfter = World.epoch + 365 * 86_400
        try await user.newProcess().coordinator().run(
            RecordUpdate(["revoke"]) { [certificate] in $0.revoke([certificate], now: World.epoch) })
        try await forgeRecord(as: former)
    }

    /// Root on one host has a former operator's key. Neither the other hosts nor a pipeline without any state may follow it.
    private func forgeRecord(as former: Principal) async throws {
        let hostile = world.dice.pick(voters)!
        guard var content = hostile.record?.content else { return }
        content.ballot = content.ballot.successor(for: former, nonce: 1)
        content.revoked = []
        let forged = try VerifiedRecord(signing: content, with: SimulatedSignatures(principal: former, uid: World.uid))
        try hostile.storage.put(forged.signed.encoded(), at: SimulatedHost.paths.recordCopy)
        hostile.restartAgent()
        guard hostile.record == forged else { return world.violation("the forged record was not planted") }

        await offer(forged, by: hostile.signatures.principal)
        let pipeline = Operator(world: world, machine: Workstation(.operator(""), user.machine.file))
        if try await pipeline.newProcess().coordinator(withCAs: false).reader.observe(.hosts).record == forged {
            world.violation("a pipeline follows a record of \(former)")
        }
        for host in world.hosts where host !== hostile && host.record == forged {
            world.violation("\(host.name) follows a record of \(former)")
        }
    }

    /// Sends a record to every host, and waits until they have asked each other for theirs.
    private func offer(_ record: VerifiedRecord, by caller: Principal) async {
        for host in world.hosts {
            let address = AgentAddress(uid: host.uid, host: host.name, address: host.address, port: 0)
            let _: Result<AgentPB.Empty, _> = await world.deliver(RPC.Agent.accept, record.signed, to: host, address, from: caller)
        }
        await world.scheduler.sleep(.seconds(30))
    }

    private func discardSpare() async throws {
        let inventory = user.machine.file.inventory
        guard let spare = inventory.hosts.filter({ $0.role == .spare }).map({ world.host($0.name) }).first(where: \.isResponsive) else {
            return
        }
        if let error = await user.run(.remedy(.distributeCAs)) { throw error }
        let path = SimulatedHost.paths.intermediatesDirectory + "/client.crt"
        guard let serial = world.pemFiles.file(path, in: spare.storage)?.serials.first else { return }

        spare.powerOff()
        user.machine.file = try user.machine.file.withoutHost(spare.name).withGeneration(inventory.generation + 1)
        if let error = await user.run(.remedy(.apply)) { throw error }
        for host in voters where host.identity(onPort: 2379)?.revocations?.contains(serial) == false {
            world.violation("\(host.name) still trusts \(spare.name), which was deleted from the inventory")
        }
    }
}
