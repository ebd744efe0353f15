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

struct MakeDataStep: OrderedStep, LongHostStep {
    typealias Order = MakeData
    struct Plan: Sendable {
        var places: DataPlaces
        var founding: FoundingOrder
    }

    private let order: Authorised<Ordered<MakeData>>
    private let host: HostKeeper
    private var founding: FoundingOrder { order.wanted().founding }
    private var isInPlace = false

    init(_ order: Authorised<Ordered<MakeData>>, _ host: HostKeeper) { (self.order, self.host) = (order, host) }

    /// True when the new data is already in place, so that nothing needs to be set aside.
    var facts: JSONValue { .bool(isInPlace) }

    mutating func look() throws(GRPCStatus) -> String? {
        let places = try DataPlaces(order.cluster, host)
        isInPlace = places.isInPlace(founding) || places.isHalfInPlace(founding)
        return isInPlace || places.isMade(founding) ? "\(founding.identity)" : nil
    }

    func begin() throws(GRPCStatus) -> Plan {
        let places = try DataPlaces(order.cluster, host)
        try host.mustBeDown(order.cluster)
        for folder in places.folders { try host.makeDataFolder(folder) }
        // Data of an earlier attempt.
        _ = try host.leave(places)
        return Plan(places: places, founding: founding)
    }

    static func work(_ plan: Plan) async throws(GRPCStatus) -> Bool {
        if let complaint = await onOwnThread({ plan.places.make(plan.founding) }) { throw GRPCStatus(.failedPrecondition, complaint) }
        return true
    }

    func finish(_ product: Bool) throws(GRPCStatus) -> String {
        let places = try DataPlaces(order.cluster, host)
        // Moved out of the folder that is about to be set aside.
        if let new = places.newLog, let waiting = places.foundedLog { try host.move(new, to: waiting) }
        return "\(founding.identity)"
    }

    mutating func prove() throws(GRPCStatus) {
        guard try look() != nil else {
            throw GRPCStatus(.internal, "\(host.host.name): the newly created data does not belong to \(founding.identity)")
        }
    }
}

/// Gives up the new data before it is in use. The files stay beside the old ones but belong to no member.
struct LeaveDataStep: OrderedStep, HostStep {
    typealias Order = LeaveData

    private let order: Authorised<Ordered<LeaveData>>
    private let host: HostKeeper

    init(_ order: Authorised<Ordered<LeaveData>>, _ host: HostKeeper) { (self.order, self.host) = (order, host) }

    func act() throws(GRPCStatus) -> String {
        let founding = order.wanted().founding
        let places = try DataPlaces(order.cluster, host)
        guard !places.isInPlace(founding), !places.isHalfInPlace(founding) else {
            throw GRPCStatus(
                .failedPrecondition, "the new data is already active on \(host.host.name); this cannot be undone automatically")
        }
        if let backup = founding.backup { unsafe unlink(places.received(backup.sha256)) }
        return try host.leave(places) ? "the staged data was moved aside" : "no data was staged yet"
    }
}

extension HostKeeper {
    /// False: there was none.
    fileprivate func leave(_ places: DataPlaces) throws(GRPCStatus) -> Bool {
        let there = ([places.founded, places.newLog, places.foundedLog].compactMap { $0 }).filter(FileSystem.exists)
        for old in there {
            var moment = now
            while FileSystem.exists("\(old)-given-up-\(moment)") { moment += 1 }
            try move(old, to: "\(old)-given-up-\(moment)")
        }
        return !there.isEmpty
    }
}
