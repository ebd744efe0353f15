// Makes the data of the cluster's next incarnation beside the old data, from this host's member or from a backup that was sent.

import AgentAPI
import Crypto
import GRPC
import Glibc
import Host
import JSON
import Linux
import Operations
import Planner
import Primitives
import Protobuf
import Recovery

struct StageRecoveryDataStep: JSONCommandStep, LongRunningStep {
    typealias Payload = StageRecoveryDataCommand
    struct Plan: Sendable {
        var places: MemberDataPaths
        var newCluster: ClusterRebuildSpec
    }

    private let request: AuthorizedRequest<CommandRequest<StageRecoveryDataCommand>>
    private let host: HostState
    private var newCluster: ClusterRebuildSpec { request.payload().newCluster }
    private var isInPlace = false

    init(_ request: AuthorizedRequest<CommandRequest<StageRecoveryDataCommand>>, _ host: HostState) {
        (self.request, self.host) = (request, host)
    }

    /// True when the new data is already in place, so that nothing needs to be set aside.
    var facts: JSONValue { .bool(isInPlace) }

    mutating func alreadyDone() throws(GRPCStatus) -> String? {
        let places = try MemberDataPaths(request.cluster, host)
        isInPlace = try host.perform { try places.isActivated(newCluster) || places.isPartlyActivated(newCluster) }
        let isDone = try host.perform { try isInPlace || places.isStaged(newCluster) }
        return isDone ? "\(newCluster.identity)" : nil
    }

    func begin() throws(GRPCStatus) -> Plan {
        let places = try MemberDataPaths(request.cluster, host)
        try host.requireServerStopped(request.cluster)
        for directory in places.directories { try host.makeDataDirectory(directory) }
        // Data of an earlier attempt.
        _ = try host.discardStagedData(places)
        return Plan(places: places, newCluster: newCluster)
    }

    static func work(_ plan: Plan) async throws(GRPCStatus) -> Bool {
        if let complaint = await runBlocking({ plan.places.stage(plan.newCluster) }) { throw GRPCStatus(.failedPrecondition, complaint) }
        return true
    }

    func finish(_ product: Bool) throws(GRPCStatus) -> String {
        let places = try MemberDataPaths(request.cluster, host)
        // Moved out of the folder that is about to be set aside.
        if let new = places.newLog, let waiting = places.stagedLog { try host.move(new, to: waiting) }
        return "\(newCluster.identity)"
    }

    mutating func verify() throws(GRPCStatus) {
        guard try alreadyDone() != nil else {
            throw GRPCStatus(.internal, "\(host.host.name): the newly created data does not belong to \(newCluster.identity)")
        }
    }
}

/// Gives up the new data before it is in use. The files stay beside the old ones but belong to no member.
struct DiscardStagedDataStep: JSONCommandStep, SynchronousStep {
    typealias Payload = DiscardStagedDataCommand

    private let request: AuthorizedRequest<CommandRequest<DiscardStagedDataCommand>>
    private let host: HostState

    init(_ request: AuthorizedRequest<CommandRequest<DiscardStagedDataCommand>>, _ host: HostState) {
        (self.request, self.host) = (request, host)
    }

    func act() throws(GRPCStatus) -> String {
        let newCluster = request.payload().newCluster
        let places = try MemberDataPaths(request.cluster, host)
        guard try !host.perform({ try places.isActivated(newCluster) || places.isPartlyActivated(newCluster) }) else {
            throw GRPCStatus(
                .failedPrecondition, "the new data is already active on \(host.host.name); this cannot be undone automatically")
        }
        if let backup = newCluster.backup { FileSystem.removeBestEffort(places.received(backup.sha256)) }
        return try host.discardStagedData(places) ? "the staged data was moved aside" : "no data was staged yet"
    }
}

extension HostState {
    /// False: there was none.
    fileprivate func discardStagedData(_ places: MemberDataPaths) throws(GRPCStatus) -> Bool {
        let there = try perform { try [places.staging, places.newLog, places.stagedLog].compactMap { $0 }.filter(FileSystem.exists) }
        for old in there {
            var moment = now
            while try exists("\(old)-given-up-\(moment)") { moment += 1 }
            try move(old, to: "\(old)-given-up-\(moment)")
        }
        return !there.isEmpty
    }
}
