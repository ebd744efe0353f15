// Sets the member's old data aside and puts that of the new incarnation in its place. There is no automatic way back after this,
// because clients write to the new data.

import AgentAPI
import Crypto
import GRPC
import Glibc
import Host
import Linux
import Operations
import Planner
import Primitives
import Protobuf
import Recovery

struct ActivateStagedDataStep: JSONCommandStep, SynchronousStep {
    typealias Payload = ActivateStagedDataCommand

    private let request: AuthorizedRequest<CommandRequest<ActivateStagedDataCommand>>
    private let host: HostState
    private var newCluster: ClusterRebuildSpec { request.payload().newCluster }

    init(_ request: AuthorizedRequest<CommandRequest<ActivateStagedDataCommand>>, _ host: HostState) {
        (self.request, self.host) = (request, host)
    }

    func alreadyDone() throws(GRPCStatus) -> String? {
        let places = try MemberDataPaths(request.cluster, host)
        return try host.perform { try places.isActivated(newCluster) } ? "\(newCluster.identity)" : nil
    }

    func act() throws(GRPCStatus) -> String {
        let places = try MemberDataPaths(request.cluster, host)
        try host.requireServerStopped(request.cluster)
        if try !host.perform({ try places.isPartlyActivated(newCluster) }) {
            guard try host.perform({ try places.isStaged(newCluster) }) else {
                throw GRPCStatus(.failedPrecondition, "\(host.host.name) has no staged data for \(newCluster.identity)")
            }
            guard try !host.exists(places.member) else {
                throw GRPCStatus(.failedPrecondition, "the old data on \(host.host.name) has not been quarantined yet")
            }
            try host.move(places.stagedMember, to: places.member)
            host.crashPoint("activate-staged-data/half")
        }
        if let waiting = places.stagedLog { try host.move(waiting, to: places.log) }
        bestEffort { try FileSystem.removeEmptyDirectory(places.staging) }
        if let backup = newCluster.backup { FileSystem.removeBestEffort(places.received(backup.sha256)) }
        return "\(newCluster.identity)"
    }

    func verify() throws(GRPCStatus) {
        guard try alreadyDone() != nil else {
            throw GRPCStatus(.internal, "\(host.host.name): the activated data does not belong to \(newCluster.identity)")
        }
    }
}
