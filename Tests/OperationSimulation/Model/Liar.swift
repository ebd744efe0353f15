// A host with a hostile root. It alters any field of its responses, forges records and ballots, and sends requests of its own. Its member
// follows Raft, because Raft trusts its members and Covey cannot change that.

import AgentProtocol
import Glibc
import Inventory
import Operations
import Protobuf
import Rules

final class Liar {
    /// Stands for anything executable in an inventory.
    static let poison = "/tmp/evil"

    private unowned let host: SimulatedHost
    private var world: World { host.world }
    /// Genuine records that it has seen, to replay them.
    private var seen: [AgentPB.SignedRecord] = []

    /// Half of its false observations are of this kind, so that each kind is frequent in some seeds.
    private let favoriteLie: Int
    var liesOnlyAboutEpoch = false

    init(_ host: SimulatedHost) { (self.host, favoriteLie) = (host, host.world.dice.below(9)) }

    private func number() -> UInt64 { world.dice.pick([0, 1, 1 << 63, .max, world.dice.next()] + world.timelines.flatMap(\.voters)) ?? 0 }

    /// Signed with the host's own key, or under the operator's name.
    private func signature(_ message: [UInt8]) -> AgentPB.Signature {
        var signature = host.signatures.sign(message)
        if world.dice.oneIn(2) { signature.certificate = Array("operator".utf8) }
        return signature
    }

    private func forgedBallot(epoch: UInt64? = nil) -> AgentPB.SignedBallot {
        let coordinator = world.dice.oneIn(2) ? "operator" : host.signatures.principal.description
        let epoch = epoch ?? world.dice.pick([.max, 1 << 40, host.record?.ballot.epoch ?? 0])!
        let ballot = AgentPB.Ballot(epoch: epoch, round: number(), nonce: .max, coordinator: coordinator)
        var signed = (try? ballot.signed(by: host.signatures, uid: host.uid)) ?? .init()
        signed.signature?.certificate = Array(coordinator.utf8)
        return signed
    }

    private func forgedRecord() -> AgentPB.SignedRecord {
        guard let genuine = host.record else { return AgentPB.SignedRecord(payload: [0xff]) }
        var record = genuine.content
        (record.sequence, record.parent) = (record.sequence + 1, genuine.digest)
        record.ballot.round += 1
        record.ballot.coordinator = host.signatures.principal.description
        record.operation = AgentPB.Operation(
            id: "forged", kind: ReconcileOperationNames.kind, owner: record.ballot.coordinator, state: "open")
        switch world.dice.below(4) {
        case 0: if let timeline = record.membership?.timeline { record.end(timeline) }
        case 1: record.removedMembers += record.membership?.members.filter { $0.name != host.name }.map(\.memberID) ?? []
        case 2: record.evicted = world.hosts.map(\.name).filter { $0 != host.name }
        default:
            guard
                let poisoned = try? InventoryDocument(
                    parsing: record.inventory.text + "  hooks: {beforeStep: [\(Self.poison)]}\n  log: {level: debug}\n")
            else { break }
            (record.inventory, record.target) = (poisoned, poisoned)
        }
        let payload = record.payload
        let signatures = [signature(ClusterRecord.message(payload))]
        return world.dice.oneIn(2)
            ? genuine.child(payload, endorsedBy: signatures + signatures) : .init(payload: payload, signatures: signatures)
    }

    private func record(insteadOf genuine: AgentPB.SignedRecord?) -> AgentPB.SignedRecord? {
        if let genuine, seen.last != genuine { seen.append(genuine) }
        return [{ nil }, { self.world.dice.pick(self.seen) }, forgedRecord][world.dice.below(3)]()
    }

    /// The response that the caller gets instead of the honest one, which is nil if the honest agent refuses.
    func distort<Response: WireMessage>(_ honest: Response?) -> Response? {
        if liesOnlyAboutEpoch {
            guard var report = honest as? AgentPB.ObserveResponse else { return honest }
            report.promise = forgedBallot(epoch: 1 << 40)
            return report as? Response
        }
        guard world.dice.oneIn(3) else { return honest }
        // It claims success, or refuses.
        guard let honest, !world.dice.oneIn(6) else { return world.dice.oneIn(2) ? Response() : nil }
        switch honest {
        case var report as AgentPB.ObserveResponse:
            switch world.dice.oneIn(2) ? favoriteLie : world.dice.below(9) {
            case 0: report.record = record(insteadOf: report.record)
            case 1, 2: report.promise = forgedBallot()
            case 3: report.data = .init(state: world.dice.pick([.absent, .present, .unknown])!, clusterId: number(), memberId: number())
            case 4: report.unit = .init(active: world.dice.pick(["active", "inactive"])!, mainProcess: Int32(truncatingIfNeeded: number()))
            case 5: (report.wallClock, report.lastStep) = (Int64(bitPattern: number()), Int64(bitPattern: number()))
            case 6: report.certificates = [.init(name: "server", notAfter: Int64(bitPattern: number()))]
            case 7: report.problems = [.init(name: HealthProblem.data.rawValue, verdict: .fail, evidence: "\nrun", remedy: Self.poison)]
            default: report.elections = .init(term: number(), secondsSinceProbe: Int64(bitPattern: number()), secondsSinceElection: .min)
            }
            return report as? Response
        case var report as AgentPB.MemberReport:
            switch world.dice.below(6) {
            case 0: report.state = world.dice.pick([.healthy, .down, .unhealthy])!
            case 1:
                (report.raftIndex, report.revision, report.storeBytes) = (
                    number(), Int64(bitPattern: number()), Int64(bitPattern: number())
                )
            case 2: (report.memberId, report.leaderId) = (number(), number())
            case 3:
                report.members = report.members.dropLast(world.dice.below(2)).map {
                    .init(id: number(), peerUrl: $0.peerUrl, isLearner: world.dice.oneIn(2))
                }
            case 4: report.members = Array(report.members.dropFirst())
            default:
                report = AgentPB.MemberReport(
                    state: .healthy, memberId: host.disk?.member ?? 1, clusterId: host.disk?.cluster.id ?? 1,
                    leaderId: host.disk?.member ?? 1,
                    members: host.disk?.cluster.members ?? [], knowsPeers: true, peers: host.disk?.cluster.voters ?? [], knowsAlarms: true)
            }
            return report as? Response
        case let response as AgentPB.PromiseResponse:
            return AgentPB.PromiseResponse(record: record(insteadOf: response.record)) as? Response
        case is AgentPB.DescribeResponse:
            return AgentPB.DescribeResponse(wallClock: Int64(bitPattern: number()), diskFree: number(), syncTime: number()) as? Response
        default: return Response()
        }
    }

    /// Lies about its etcd process while an inventory is generated for it. Nothing executable may result.
    func attackAdoption() {
        for field in ["name", "data-dir", "wal-dir", "auto-compaction-retention", "snapshot-count", "binary", "unit"] { lie(about: field) }
    }

    private func lie(about field: String) {
        let hook = "hooks: {beforeStep: [\(Self.poison)]}"
        let lie = world.dice.pick(["x}\n  \(hook)\n  #", "x\"}\n  \(hook)\n  #", "x'}\r  \(hook) #", "-oProxyCommand=\(Self.poison)"])!
        func member(lyingIn field: String) -> AdoptionDraft.Member {
            func value(_ name: String, _ honest: String) -> String { name == field ? honest + lie : honest }
            let flags = ["data-dir": "/data", "wal-dir": "/wal", "auto-compaction-retention": "1", "snapshot-count": "10000"]
            let process = EtcdProcess(
                binary: value("binary", "/usr/bin/etcd"), arguments: flags.map { "--\($0.key)=\(value($0.key, $0.value))" },
                controlGroups: ["0::/system.slice/\(value("unit", "etcd")).service"])
            return .init(
                name: field == "name" ? lie : host.name, peerURLs: ["http://\(host.address):2380"],
                clientURLs: ["http://\(host.address):2379"], process: process)
        }
        // As the only member, it is the majority.
        let draft = AdoptionDraft(World.name, [member(lyingIn: field)])
        if member(lyingIn: field).destination?.name.description.isPoisoned == true { world.violation("a member's name is passed to ssh") }
        // A text that is not an inventory has no hooks.
        guard draft.refusals.isEmpty, let document = try? InventoryDocument(parsing: draft.text) else { return }
        if "\(document.inventory.hooks)".isPoisoned { world.violation("a host's hook was written into the adopted inventory") }
    }

    /// Sends hostile requests to another host.
    func attack(_ victim: SimulatedHost) async {
        let forged = forgedRecord()
        let own = victim.record
        let ballot = (try? ClusterRecord(payload: forged.payload))?.ballot
        let header = AgentPB.StepHeader(
            cluster: World.name, operation: own?.operation?.id ?? "", ballot: world.dice.oneIn(2) ? own?.ballot : ballot)
        let address = AgentAddress(uid: victim.uid, host: victim.name, address: victim.address, port: 0)
        func send(_ method: MethodDescriptor, _ request: some WireMessage) async {
            // Refusals are expected. What gets through is judged by the invariants.
            let _: Result<AgentPB.Empty, _> = await world.deliver(method, request, to: victim, address, from: host.signatures)
        }
        await send(RPC.Agent.promise, AgentPB.PromiseRequest(ballot: forgedBallot(), takesOver: true))
        await send(RPC.Agent.endorse, AgentPB.EndorseRequest(parent: own?.signed, payload: forged.payload))
        await send(RPC.Agent.accept, forged)
        await send(RPC.Agent.accept, world.dice.pick(seen) ?? forged)
        await send(RPC.Agent.control, AgentPB.ControlRequest(header: header, actions: [.stop]))
        await send(RPC.Agent.quarantine, AgentPB.QuarantineRequest(header: header, label: "evil"))
        await send(RPC.Agent.render, AgentPB.RenderRequest(header: header))
        await send(
            RPC.Agent.changeCluster, AgentPB.ChangeClusterRequest(header: header, action: .remove, memberId: victim.disk?.member ?? 0))
    }
}

extension String {
    /// `contains` would take a twentieth of the simulator's time.
    var isPoisoned: Bool { strstr(self, Liar.poison) != nil }
}
