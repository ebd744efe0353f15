// Records the membership that the operation has decided. A host that is no longer a member stops its server here.

import Crypto
import GRPC
import Glibc
import Host
import JSON
import Linux
import Operations
import Planner
import Protobuf

extension AgentPB.WriteLedgerRequest: StepRequest {}

struct WriteLedgerStep: SynchronousStep {
    static let method = RPC.Agent.writeLedger
    static let allowsCoordinators = true
    static func name(_ request: AgentPB.WriteLedgerRequest) -> String { "ledger" }

    private let request: AuthorizedRequest<AgentPB.WriteLedgerRequest>
    private let host: HostState
    private let hosted: HostedCluster

    init(_ request: AuthorizedRequest<AgentPB.WriteLedgerRequest>, _ host: HostState) {
        (self.request, self.host, hosted) = (request, host, host.cluster(request.cluster))
    }

    /// An agent may add members named in the file. It may neither remove anybody nor create a cluster where there was one before.
    static func check(
        _ request: AgentPB.WriteLedgerRequest, coordinatedBy file: InventoryWatcher.Content, _ host: HostState
    ) throws(GRPCStatus) {
        guard let wanted = Ledger(text: request.ledger) else { throw host.denied("an agent may not discard a membership ledger") }
        let records = host.cluster(file.inventory.name).records
        let current = try records.ledger()
        if current == nil, try records.hadLedger() {
            throw host.denied("a cluster with this name existed here before; only an operator can create a new one")
        }
        let known = current?.members ?? []
        for member in known where member.wasStarted && !wanted.members.contains(where: { $0.peerURL == member.peerURL }) {
            throw host.denied("only an operator may remove member \(member.name)")
        }
        for member in wanted.members where current != nil || wanted.state == .pending {
            let isNamed = file.inventory.voters.contains { $0.name == member.name && $0.peerURL == member.peerURL }
            guard isNamed || known.contains(where: { $0.peerURL == member.peerURL }) else {
                throw host.denied("\(member.name) is not a voter in the inventory file")
            }
        }
    }

    func alreadyDone() throws(GRPCStatus) -> String? {
        let current = try hosted.records.ledger()
        guard let wanted = try requestedLedger() else {
            return try host.exists(host.directories.ledger(request.cluster)) ? nil : "no ledger to discard"
        }
        if let current, current != wanted { try check(wanted, after: current) }
        // An earlier attempt may have been interrupted between the ledger and its server.
        guard current == wanted else { return nil }
        return try runsWithoutMembership(wanted) ? nil : summary(wanted)
    }

    func act() throws(GRPCStatus) -> String {
        guard let wanted = try requestedLedger() else { return try archiveLedger() }
        if try hosted.records.ledger() != wanted { try hosted.records.saveLedger(wanted) }
        guard try runsWithoutMembership(wanted) else { return summary(wanted) }
        try host.perform { () throws(SupervisorError) in try hosted.server.stopAndMask() }
        return summary(wanted) + ", not a member: its server was stopped and masked"
    }

    private func summary(_ ledger: Ledger) -> String { "\(ledger.state.rawValue), generation \(ledger.generation)" }

    /// The ledger in the order; nil to delete the current one.
    private func requestedLedger() throws(GRPCStatus) -> Ledger? {
        if request.ledger.isEmpty { return nil }
        guard let json = try? JSONValue(parsing: request.ledger), let wanted = Ledger(json), wanted.cluster == request.cluster else {
            throw GRPCStatus(.invalidArgument, "the request does not contain a valid ledger for \(request.cluster)")
        }
        return wanted
    }

    private func check(_ wanted: Ledger, after current: Ledger) throws(GRPCStatus) {
        guard current.token == wanted.token else {
            throw GRPCStatus(.failedPrecondition, "\(host.host.name) has the ledger of a different cluster with the same name")
        }
        guard current.generation <= wanted.generation else {
            throw GRPCStatus(
                .failedPrecondition,
                "\(host.host.name) has ledger generation \(current.generation), which is newer than \(wanted.generation)")
        }
        guard current.state == .pending || wanted.state == .active else {
            throw GRPCStatus(.failedPrecondition, "an existing cluster cannot be bootstrapped again")
        }
    }

    private func archiveLedger() throws(GRPCStatus) -> String {
        let path = host.directories.ledger(request.cluster)
        // The copy is deleted first, because otherwise it would be used to restore the ledger.
        try host.perform { try FileSystem.remove(host.directories.ledgerCopy(request.cluster)) }
        let aside = HostState.unusedPath(host.now) { "\(path).void-\($0)" }
        try host.perform { try FileSystem.rename(path, to: aside) }
        try host.perform { () throws(SystemError) in try FileSystem.syncParent(of: path) }
        return "archived as \(aside)"
    }

    /// The incarnation was replaced while the host was away, so its server must not be started again with its data.
    private func runsWithoutMembership(_ ledger: Ledger) throws(GRPCStatus) -> Bool {
        guard ledger.state == .active, !ledger.members.contains(where: { $0.name == host.host.name }) else { return false }
        let unit = try host.perform { () throws(SupervisorError) in try host.backend.state(request.cluster) }
        return unit.isEnabled || unit.active == "active" || unit.active == "activating"
    }
}
