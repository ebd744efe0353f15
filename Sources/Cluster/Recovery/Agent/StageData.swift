// Creates the data of the next timeline beside the old data, from this host's member, a quarantine entry or an uploaded backup.

import AgentProtocol
import Host
import IO
import Linux
import Protobuf
import RecoveryModel
import Rules

extension AgentPB.RebuildRequest: StepRequest {
    var newCluster: ClusterRebuildSpec { spec ?? ClusterRebuildSpec() }
    package var validationError: String? { newCluster.isValid ? nil : "the new timeline is not specified completely" }
}

struct StageRecoveryDataStep: LongRunningStep {
    static let method = RPC.Agent.stageData
    static func name(_ request: AgentPB.RebuildRequest) -> String { "stage-data" }
    struct Plan: Sendable {
        var places: MemberDataPaths
        var newCluster: ClusterRebuildSpec
    }

    private let request: AuthorizedRequest<AgentPB.RebuildRequest>
    let host: ManagedHost
    private var newCluster: ClusterRebuildSpec { request.newCluster }
    private var isInPlace = false

    init(_ request: AuthorizedRequest<AgentPB.RebuildRequest>, _ host: ManagedHost) {
        (self.request, self.host) = (request, host)
    }

    func makeResponse(isChanged: Bool, evidence: String) -> AgentPB.StageDataResponse {
        .init(isInPlace: isInPlace, dropsLeases: newCluster.dropsLeases)
    }

    mutating func alreadyDone() throws(AgentError) -> String? {
        try request.step.checkMayStage(newCluster, on: machine.name)
        let places = try MemberDataPaths(machine)
        isInPlace = try machine.perform { try places.isActivated(newCluster) || places.isPartlyActivated(newCluster) }
        let isDone = try machine.perform { try isInPlace || places.isStaged(newCluster) }
        return isDone ? "\(newCluster.identity)" : nil
    }

    func begin() throws(AgentError) -> Plan {
        let places = try MemberDataPaths(machine, quarantined: newCluster.quarantined)
        if newCluster.copiesMemberData { try machine.requireServerStopped() }
        for directory in places.directories { try machine.makeDataDirectory(directory, for: places.owner) }
        // Data of an earlier attempt.
        _ = try machine.discardStagedData(places)
        return Plan(places: places, newCluster: newCluster)
    }

    static func work(_ plan: Plan, _ runtime: any HostRuntime) async throws(AgentError) -> Bool {
        if let complaint = await runtime.offload({ plan.places.stage(plan.newCluster) }) { throw AgentError(.refused, complaint) }
        return true
    }

    func finish(_ product: Bool) throws(AgentError) -> String {
        let places = try MemberDataPaths(machine)
        // The new log leaves the directory that is about to be quarantined.
        if let new = places.newLog, let waiting = places.stagedLog { try machine.move(new, to: waiting) }
        return "\(newCluster.identity)"
    }

    mutating func verify() throws(AgentError) {
        guard try alreadyDone() != nil else {
            throw AgentError(.failed, "\(machine.name): the newly created data does not belong to \(newCluster.identity)")
        }
    }
}

/// Gives up the new data before it is in use. It is only a copy, so it is deleted.
struct DiscardStagedDataStep: SynchronousStep {
    static let method = RPC.Agent.discardStagedData
    static func name(_ request: AgentPB.RebuildRequest) -> String { "discard-staged-data" }

    private let request: AuthorizedRequest<AgentPB.RebuildRequest>
    let host: ManagedHost

    init(_ request: AuthorizedRequest<AgentPB.RebuildRequest>, _ host: ManagedHost) {
        (self.request, self.host) = (request, host)
    }

    func act() throws(AgentError) -> String {
        let newCluster = request.newCluster
        let places = try MemberDataPaths(machine)
        guard request.step.record.membership?.token != newCluster.token,
            try !machine.perform({ try places.isActivated(newCluster) || places.isPartlyActivated(newCluster) })
        else {
            throw AgentError(
                .refused, "the new data is already active on \(machine.name); this cannot be undone automatically")
        }
        if let backup = newCluster.backup { bestEffort { try machine.disk.remove(places.received(backup.sha256)) } }
        return try machine.discardStagedData(places) ? "the staged data was deleted" : "no data was staged yet"
    }
}

extension Machine {
    /// False: there was none.
    fileprivate func discardStagedData(_ places: MemberDataPaths) throws(AgentError) -> Bool {
        let there = try perform { try [places.staging, places.newLog, places.stagedLog].compactMap { $0 }.filter(disk.exists) }
        for old in there {
            // Staged data is complete or absent, also after a crash during the deletion.
            let discarded = old + "-discarded"
            try perform { try disk.removeTree(discarded) }
            try move(old, to: discarded)
            try perform { try disk.removeTree(discarded) }
        }
        return !there.isEmpty
    }
}

extension AuthorizedStep {
    /// Data may be staged for a timeline that the record already has, or whose predecessor the operation may end.
    func checkMayStage(_ spec: ClusterRebuildSpec, on host: String) throws(AgentError) {
        guard spec.host == host else {
            throw AgentError(.invalidRequest, "the new timeline starts on \(spec.host.reported), not on \(host)")
        }
        guard let current = record.membership?.token, current != spec.token, !record.allows(.endTimeline(token: current)) else { return }
        throw AgentError(.refused, "the operation's plan does not include the end of timeline \(current)")
    }
}
