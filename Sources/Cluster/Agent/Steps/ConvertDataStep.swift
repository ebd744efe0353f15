// Converts the data of this host's member to the other engine in place, keeping its identity and its log. The old data is kept
// beside it. The server must be stopped. The caller masks the unit first, because starting the wrong engine on the data would
// damage it.

import Crypto
import GRPC
import Host
import Operations
import Planner

struct ConvertDataStep: JSONCommandStep, LongRunningStep {
    typealias Payload = ChangeEngineCommand
    struct Plan: Sendable {
        var places: MemberDataPaths
        var engine: String
    }

    private let request: AuthorizedRequest<CommandRequest<ChangeEngineCommand>>
    private let host: HostState
    private var engine: String { request.payload().engine }

    init(_ request: AuthorizedRequest<CommandRequest<ChangeEngineCommand>>, _ host: HostState) {
        (self.request, self.host) = (request, host)
    }

    func alreadyDone() throws(GRPCStatus) -> String? {
        let places = try MemberDataPaths(request.cluster, host)
        let current = try host.perform { try places.engine }
        return current == engine && !places.isPartlyConverted ? "the data is in \(engine) format" : nil
    }

    func begin() throws(GRPCStatus) -> Plan {
        let places = try MemberDataPaths(request.cluster, host)
        try host.requireServerStopped(request.cluster)
        guard try !host.perform({ try places.engine }).isEmpty || places.isPartlyConverted else {
            throw GRPCStatus(
                .failedPrecondition,
                "there is no data in \(host.displayPath(places.data)) on \(host.host.name); to resync from the other members: "
                    + "covey member rebuild \(host.host.name)")
        }
        try host.cluster(request.cluster).adoptedUnit.takeDataOwnership()
        return Plan(places: places, engine: engine)
    }

    static func work(_ plan: Plan) async throws(GRPCStatus) -> Bool {
        guard let complaint = await runBlocking({ plan.places.convert(to: plan.engine) }) else { return true }
        throw GRPCStatus(.failedPrecondition, complaint)
    }

    func finish(_ product: Bool) throws(GRPCStatus) -> String {
        let (places, former) = (try MemberDataPaths(request.cluster, host), engine == "covey" ? "etcd" : "covey")
        return "the data is in \(engine) format; the old data is kept in \(host.displayPath(places.data))/member.\(former)"
    }

    func verify() throws(GRPCStatus) {
        guard try alreadyDone() == nil else { return }
        throw GRPCStatus(.internal, "\(host.host.name): the data is still not in \(engine) format")
    }
}
