// The end of a seed with a healthy cluster: something that the years have left behind must have no effect on it (ADR 50).

import Advice
import AgentProtocol
import BackupModel
import Inventory
import Operations
import Protobuf
import Rules

struct Leftovers {
    private let user: Operator
    private var world: World { user.world }
    private var voters: [SimulatedHost] { user.machine.inventory.voters.map { world.host($0.name) } }

    private var spare: SimulatedHost? {
        user.machine.inventory.hosts.filter { $0.role == .spare }.map { world.host($0.name) }.first(where: \.isResponsive)
    }

    init(_ user: Operator) { self.user = user }

    func run() async {
        let episodes = [
            discardSpare, useExpiredKey, useRevokedKey, runCopy, useUnlistedGrant, joinWithOtherBinary, enrollCopy, revertRecords,
        ]
        do { try await episodes[world.rotating(among: episodes.count)]() } catch { world.violation("without any fault: \(error)") }
    }

    /// Somebody restores a backup on other hosts, as a clone or as the successor of a cluster that they wrongly believe to be dead. They
    /// operate that copy, and then use its state directory with the original's hosts.
    private func runCopy() async throws {
        guard !world.layout.isAdopted, !world.layout.hasExternalPeerCA, let timeline = voters[0].disk?.cluster else { return }
        if world.backup == nil { world.backup = MemberDisk(cluster: timeline, member: 0, revision: timeline.revision) }
        let before = voters.map { (host: $0, record: $0.record, takesBackups: $0.runsBackupWorker) }
        let copy = World(beside: world, isSuccessor: world.rotating(among: 3) != 0)
        defer { copy.end() }
        let colleague = Operator(world: copy, machine: Workstation(.operator(""), try InventoryDocument(parsing: copy.layout.inventory)))
        await world.scheduler.sleep(.seconds(1))
        for remedy in [Remedy.restore, world.dice.pick([.replace(host: "kv1", with: "kv4"), .restart(host: nil), .decommission])!] {
            if let error = await colleague.run(.remedy(remedy)) { return world.violation("the copy: \(copy.failure ?? "\(error)")") }
            if remedy == .restore { try shareBackupLocation(with: copy.host("kv1")) }
        }
        world.count(copy.uid == world.uid ? "running successor" : "running clone")

        colleague.machine.file = try InventoryDocument(parsing: user.machine.resolvedFile.text.replacing(world.uid, with: copy.uid))
        for remedy in [Remedy.apply, .pause, .restart(host: nil), .recover, .restore, .decommission] {
            await colleague.run(.remedy(remedy))
        }
        if let record = colleague.machine.record { await offer(record, by: SimulatedSignatures(principal: .operator(""), uid: world.uid)) }
        if let failure = copy.failure { world.violation("the copy: \(failure)") }
        for (host, record, takesBackups) in before
        where host.record != record || host.server == nil || host.disk?.cluster !== timeline || host.runsBackupWorker != takesBackups {
            world.violation("a copy of the cluster has changed \(host.name)")
        }
    }

    /// The copy has the original's backup settings, and both take backups in a random order.
    private func shareBackupLocation(with host: SimulatedHost) throws {
        let location = BackupLocation()
        let original = try SimulatedBackupWorker(on: voters[0], timeline: 1, location)
        let copy = try SimulatedBackupWorker(on: host, timeline: 2, location)
        let isSuccessor = host.uid == world.uid
        var time = BackupTimestamp(seconds: World.epoch)
        for isCopy in [false, true, false] + (0..<4).map({ _ in world.dice.oneIn(2) }) {
            time = BackupTimestamp(seconds: time.seconds + 60)
            // A refusal of the copy is judged by the files below.
            if isCopy { try? copy.backUp(at: time) } else { try original.backUp(at: time) }
        }

        func originalFiles() -> [String: [UInt8]] { location.files.filter { $0.key.hasPrefix(original.timeline.directory) } }
        let before = originalFiles()
        if (location.files != before) != isSuccessor { world.violation("exactly a successor may write to the original's backup location") }
        if try original.restoredTimeline() == copy.timeline { world.violation("a restore of the original chooses a copy's data") }
        if try isSuccessor != (TimelineActivity([original.listing]).conflict(with: original.timeline, now: time) != nil) {
            world.violation("the original misjudges whether it shares its backup location")
        }
        try copy.prune(at: BackupTimestamp(seconds: time.seconds + 1))
        if originalFiles() != before { world.violation("a copy has pruned the original's backups") }
    }

    /// Somebody enrolls other machines under the voters' names, and then manages the original from the same directory.
    private func enrollCopy() async throws {
        let copy = World(beside: world, isSuccessor: true)
        defer { copy.end() }
        await world.scheduler.sleep(.seconds(1))
        let colleague = Operator(world: copy, machine: Workstation(.operator(""), try InventoryDocument(parsing: copy.layout.inventory)))
        colleague.machine.record = user.machine.record
        if await colleague.run(.remedy(.distributeCAs)) == nil { return world.violation("a copy's hosts have got intermediate CAs") }

        for remedy in [Remedy.pause, .unpause] { if let error = await user.run(.remedy(remedy)) { throw error } }
        if await user.status().report.findings.contains(where: { $0.id.code.name.hasPrefix("agent.") }) {
            return world.violation("enrolling a copy has shut out an agent of the original")
        }
        try await impersonateVoters(with: copy.hosts)
        try forgeBackup(on: copy.hosts[0])
    }

    /// The machine adds a backup to the original's own timeline.
    private func forgeBackup(on machine: SimulatedHost) throws {
        guard let record = voters[0].record?.content, record.agents.unknownUntil == 0 else { return }
        let location = BackupLocation()
        let original = try SimulatedBackupWorker(on: voters[0], timeline: 1, location)
        let genuine = BackupTimestamp(seconds: World.epoch)
        try original.backUp(at: genuine)
        try SimulatedBackupWorker(on: machine, timeline: 1, location).backUp(at: BackupTimestamp(seconds: genuine.seconds + 60))
        if try original.restoredBackup(knowing: record)?.taken != genuine {
            world.violation("a restore does not choose the last backup that a listed host has signed")
        }
    }

    /// The machines call an agent, and sign a record that the voters' hosts could have signed.
    private func impersonateVoters(with machines: [SimulatedHost]) async throws {
        let victim = voters[0]
        let address = AgentAddress(uid: victim.uid, host: victim.name, address: victim.address, port: 0)
        for machine in machines {
            let result: Result<AgentPB.ObserveResponse, _> = await world.deliver(
                RPC.Agent.observe, AgentPB.ObserveRequest(cluster: World.name), to: victim, address, from: machine.signatures)
            if case .success = result { return world.violation("\(victim.name) serves an unlisted machine named \(machine.name)") }
        }

        guard let genuine = victim.record else { return }
        var content = genuine.content
        content.sequence += 1
        content.parent = genuine.digest
        content.ballot = content.ballot.successor(for: victim.signatures.principal, nonce: 1)
        let kind = ReconcileOperationNames.kind
        content.operation = .init(id: kind + "-copy", kind: kind, owner: content.ballot.coordinator, state: "done")
        func isValid(signedBy hosts: [SimulatedHost]) -> Bool {
            let signatures = hosts.map { $0.signatures.sign(ClusterRecord.message(content.payload)) }
            let verifier = RecordVerifier(uid: world.uid, scheme: victim.signatures, known: genuine)
            return (try? verifier.verify(genuine.child(content.payload, endorsedBy: signatures))) != nil
        }
        if !isValid(signedBy: voters) { world.violation("the record is not one that the voters' hosts could sign") }
        if isValid(signedBy: machines) { world.violation("unlisted machines can sign the cluster's record") }
    }

    /// All hosts go back to before a revocation. A pipeline that has not seen it may overtake its ballot.
    private func revertRecords() async throws {
        guard world.hosts.allSatisfy(\.isResponsive) else { return }
        let paths = [SimulatedHost.paths.record, SimulatedHost.paths.recordCopy, SimulatedHost.paths.promise]
        let certificate = try world.grant("bob")
        try await user.newProcess().coordinator().run(RecordUpdate(["grant"]) { _ in })
        let snapshots = world.hosts.map { host in paths.map { host.storage.inode($0)?.bytes } }
        try await user.newProcess().coordinator().run(RecordUpdate(["revoke"]) { $0.revoke([certificate], now: World.epoch) })
        let worker = voters[0].runsBackupWorker ? try SimulatedBackupWorker(on: voters[0], timeline: 1, BackupLocation()) : nil
        try worker?.publishRecord()

        for host in world.hosts { host.stopAgent() }
        for (host, files) in zip(world.hosts, snapshots) {
            for case (let path, let bytes?) in zip(paths, files) { try host.storage.put(bytes, at: path) }
            host.acknowledged = (.init(), nil)
            host.restartAgent()
        }
        world.lock = nil
        let pipeline = Operator(world: world, machine: Workstation(.operator(""), user.machine.file))
        if await user.status().view.record != voters[0].record { return world.violation("a machine overrules hosts that were rolled back") }
        for remedy in world.dice.oneIn(2) ? [Remedy.pause, .unpause] : [] {
            if let error = await pipeline.run(.remedy(remedy)) { throw error }
        }
        try worker?.publishRecord()

        let witness = worker == nil ? user : pipeline
        guard await witness.status().report.findings.contains(where: { $0.id.code.name == "record.rolled-back" }) else {
            return world.violation("nothing reports that a rollback has undone a revocation")
        }
        if let error = await witness.run(.remedy(.apply)) { throw error }
        try worker?.publishRecord()
        for host in voters where host.record?.content.lists(.operator("bob")) != false || host.recordInTarget != nil {
            world.violation("\(host.name) has not repeated a revocation that was rolled back")
        }
        world.count(worker == nil ? "rollback seen by a machine" : "rollback seen in a target")
    }

    /// A spare has another binary than the members, as it does when it was installed during an upgrade that was then rolled back.
    private func joinWithOtherBinary() async throws {
        guard user.machine.inventory.engine.name == "covey", !world.layout.hasBackups, let spare else { return }
        spare.storage.destroy("/var/lib/covey/versions")
        try spare.storage.put(Program.covey("0.99.0"), at: SimulatedHost.packagedBinary, mode: 0o755)
        let file = user.machine.file
        if let error = await user.run(.remedy(.replace(host: voters[0].name, with: spare.name))) { throw error }

        let pipeline = Operator(world: world, machine: Workstation(.operator(""), file))
        if let error = await pipeline.run(.remedy(.apply)) { throw error }
        let view = await user.status().view
        if view.ledger?.member(named: spare.name) == nil || user.machine.file != file {
            world.violation("a replacement needs another file")
        }
        if Set(voters.map { view.agents[$0.name]?.runningRelease }).count > 1 { world.violation("\(spare.name) joined on another release") }
    }

    private func useUnlistedGrant() async throws {
        let unlisted = Operator(world: world, machine: Workstation(.operator("mallory"), user.machine.file))
        if await unlisted.run(.remedy(.pause)) == nil { return world.violation("an operator whom the record does not list has paused it") }
        guard var content = voters[0].record?.content else { return }
        content.ballot = content.ballot.successor(for: unlisted.machine.principal, nonce: 1)
        let forged = try VerifiedRecord(signing: content, with: SimulatedSignatures(principal: unlisted.machine.principal, uid: world.uid))
        await offer(forged, by: voters[0].signatures)
        if world.hosts.contains(where: { $0.record == forged }) { world.violation("a host follows the record of an unlisted operator") }

        // Nor does a ballot count that no operator has signed.
        voters[0].liar = Liar(voters[0])
        voters[0].liar?.liesOnlyAboutEpoch = true
        if let error = await user.run(.remedy(.pause)) { throw error }
    }

    private func useExpiredKey() async throws {
        _ = try world.grant("expired")
        try await user.newProcess().coordinator().run(RecordUpdate(["grant"]) { _ in })
        try await forgeRecord(as: SimulatedSignatures.expiredOperator)
    }

    private func useRevokedKey() async throws {
        let (former, certificate) = (Principal.operator("bob"), try world.grant("bob"))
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
        let forged = try VerifiedRecord(signing: content, with: SimulatedSignatures(principal: former, uid: world.uid))
        try hostile.storage.put(forged.signed.encoded(), at: SimulatedHost.paths.recordCopy)
        hostile.restartAgent()
        guard hostile.record == forged else { return world.violation("the forged record was not planted") }

        await offer(forged, by: hostile.signatures)
        let pipeline = Operator(world: world, machine: Workstation(.operator(""), user.machine.file))
        if try await pipeline.newProcess().coordinator(withCAs: false).reader.observe(.hosts).record == forged {
            world.violation("a pipeline follows a record of \(former)")
        }
        for host in world.hosts where host !== hostile && host.record == forged {
            world.violation("\(host.name) follows a record of \(former)")
        }
    }

    /// Sends a record to every host, and waits until they have asked each other for theirs.
    private func offer(_ record: VerifiedRecord, by caller: SimulatedSignatures) async {
        for host in world.hosts {
            let address = AgentAddress(uid: host.uid, host: host.name, address: host.address, port: 0)
            let _: Result<AgentPB.Empty, _> = await world.deliver(RPC.Agent.accept, record.signed, to: host, address, from: caller)
        }
        await world.scheduler.sleep(.seconds(30))
    }

    private func discardSpare() async throws {
        let inventory = user.machine.inventory
        guard let spare else { return }
        if let error = await user.run(.remedy(.distributeCAs)) { throw error }
        let path = SimulatedHost.paths.intermediatesDirectory + "/client.crt"
        guard let serial = world.pemFiles.file(path, in: spare.storage)?.serials.first else { return }

        spare.powerOff()
        user.machine.file = try user.machine.resolvedFile.withoutHost(spare.name).withGeneration(inventory.generation + 1)
        if let error = await user.run(.remedy(.apply)) { throw error }
        for host in voters where host.identity(onPort: 2379)?.revocations?.contains(serial) == false {
            world.violation("\(host.name) still trusts \(spare.name), which was deleted from the inventory")
        }
    }
}
