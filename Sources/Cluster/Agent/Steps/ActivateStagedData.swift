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

struct PutDataInPlaceStep: OrderedStep, HostStep {
    typealias Order = PutDataInPlace

    private let order: Authorised<Ordered<PutDataInPlace>>
    private let host: HostKeeper
    private var founding: FoundingOrder { order.wanted().founding }

    init(_ order: Authorised<Ordered<PutDataInPlace>>, _ host: HostKeeper) { (self.order, self.host) = (order, host) }

    func look() throws(GRPCStatus) -> String? {
        try DataPlaces(order.cluster, host).isInPlace(founding) ? "\(founding.identity)" : nil
    }

    func act() throws(GRPCStatus) -> String {
        let places = try DataPlaces(order.cluster, host)
        try host.mustBeDown(order.cluster)
        if !places.isHalfInPlace(founding) {
            guard places.isMade(founding) else {
                throw GRPCStatus(.failedPrecondition, "\(host.host.name) has no staged data for \(founding.identity)")
            }
            guard !FileSystem.exists(places.member) else {
                throw GRPCStatus(.failedPrecondition, "the old data on \(host.host.name) has not been quarantined yet")
            }
            try host.move(places.foundedMember, to: places.member)
            host.crashPoint("put-data-in-place/half")
        }
        if let waiting = places.foundedLog { try host.move(waiting, to: places.log) }
        unsafe rmdir(places.founded)
        if let backup = founding.backup { unsafe unlink(places.received(backup.sha256)) }
        return "\(founding.identity)"
    }

    func prove() throws(GRPCStatus) {
        guard try look() != nil else {
            throw GRPCStatus(.internal, "\(host.host.name): the activated data does not belong to \(founding.identity)")
        }
    }
}
