// Converts the data of this host's member to the other engine in place, keeping its identity and its log. The old data is kept
// beside it. The server must be stopped. The caller masks the unit first, because starting the wrong engine on the data would
// damage it.

import Crypto
import GRPC
import Host
import Operations
import Planner

struct ChangeEngineOfData: OrderedStep, LongHostStep {
    typealias Order = ChangeEngine
    struct Plan: Sendable {
        var places: DataPlaces
        var engine: String
    }

    private let order: Authorised<Ordered<ChangeEngine>>
    private let host: HostKeeper
    private var engine: String { order.wanted().engine }

    init(_ order: Authorised<Ordered<ChangeEngine>>, _ host: HostKeeper) { (self.order, self.host) = (order, host) }

    func look() throws(GRPCStatus) -> String? {
        let places = try DataPlaces(order.cluster, host)
        return places.engine == engine && !places.isHalfChanged ? "the data is in \(engine) format" : nil
    }

    func begin() throws(GRPCStatus) -> Plan {
        let places = try DataPlaces(order.cluster, host)
        try host.mustBeDown(order.cluster)
        guard !places.engine.isEmpty || places.isHalfChanged else {
            throw GRPCStatus(
                .failedPrecondition,
                "there is no data in \(host.shown(places.data)) on \(host.host.name); to resync from the other members: "
                    + "covey member rebuild \(host.host.name)")
        }
        try host.cluster(order.cluster).foreignUnit.takeData()
        return Plan(places: places, engine: engine)
    }

    static func work(_ plan: Plan) async throws(GRPCStatus) -> Bool {
        guard let complaint = await onOwnThread({ plan.places.change(to: plan.engine) }) else { return true }
        throw GRPCStatus(.failedPrecondition, complaint)
    }

    func finish(_ product: Bool) throws(GRPCStatus) -> String {
        let (places, former) = (try DataPlaces(order.cluster, host), engine == "covey" ? "etcd" : "covey")
        return "the data is in \(engine) format; the old data is kept in \(host.shown(places.data))/member.\(former)"
    }

    func prove() throws(GRPCStatus) {
        guard try look() == nil else { return }
        throw GRPCStatus(.internal, "\(host.host.name): the data is still not in \(engine) format")
    }
}
