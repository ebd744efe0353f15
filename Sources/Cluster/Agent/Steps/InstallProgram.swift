// Turns a program that was sent, or the host's own package, into a version slot. No member runs it yet.

import GRPC
import Host
import Inventory
import Operations
import Protobuf

extension AgentPB.InstallSlotRequest: StepRequest {}

struct InstallProgram: HostStep {
    static let method = RPC.Agent.installSlot
    static let isForConductors = true
    static func name(_ request: AgentPB.InstallSlotRequest) -> String { "slot" }

    private let order: Authorised<AgentPB.InstallSlotRequest>
    private let host: HostKeeper
    private(set) var isChanged = false
    private var slot = ""

    init(_ order: Authorised<AgentPB.InstallSlotRequest>, _ host: HostKeeper) { (self.order, self.host) = (order, host) }

    static func check(
        _ request: AgentPB.InstallSlotRequest, conductedBy file: HostInventory.Content, _ host: HostKeeper
    ) throws(GRPCStatus) {
        guard request.sha256.isEmpty else { throw host.denied("only operators may upload binaries") }
    }

    mutating func act() throws(GRPCStatus) -> String {
        let program = host.cluster(order.cluster).program
        let before = Set(host.slots.all().map(\.name))
        let found = order.sha256.isEmpty ? try program.installPackage(order.header) : try program.installUpload(order.sha256, order.header)
        try host.perform { () throws(SlotFailure) in try host.slots.check(found) }
        try program.checkConfiguration(found)
        isChanged = !before.contains(found.name)
        slot = found.name
        let by = found.signer.isEmpty ? "UNSIGNED" : found.origin == "package" ? "from the package" : "signed by \(found.signer)"
        return "\(found.name), \(by), SHA-256 \(found.manifest.sha256)"
    }

    func answer(isChanged: Bool, evidence: String) -> AgentPB.InstallSlotResponse {
        var answer = AgentPB.InstallSlotResponse()
        answer.slot = slot
        answer.isChanged = isChanged
        answer.evidence = evidence
        return answer
    }
}
