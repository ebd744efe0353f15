// Sets or removes the link to the program to which `covey rollback` returns. A slot without a link is deleted later, together with
// others.

import GRPC
import Glibc
import Host
import Linux
import Operations
import Planner

struct LeadBackToProgram: OrderedStep, HostStep {
    typealias Order = LeadBack

    private let order: Authorised<Ordered<LeadBack>>
    private let host: HostKeeper

    init(_ order: Authorised<Ordered<LeadBack>>, _ host: HostKeeper) { (self.order, self.host) = (order, host) }

    private var link: String { host.folders.previousProgram(order.cluster) }
    private var former: String { host.cluster(order.cluster).program.formerSlot() ?? "" }
    /// If the slot has been deleted meanwhile, there is no way back either.
    private var wanted: Slot? { host.slots.slot(order.wanted().slot) }

    func look() -> String? {
        guard former == wanted?.name ?? "" else { return nil }
        return former.isEmpty ? "no rollback target" : "rollback target is \(former)"
    }

    func act() throws(GRPCStatus) -> String {
        if let wanted {
            try host.pointLink(link, to: host.slots.path(wanted))
            return "rollback target is \(wanted.name)"
        }
        let given = former
        try host.perform { () throws(SystemError) in try FileSystem.removeDurably(link) }
        return "rollback target \(given) removed"
    }

    func prove() throws(GRPCStatus) {
        guard former != wanted?.name ?? "" else { return }
        throw GRPCStatus(.failedPrecondition, "the rollback target on \(host.host.name) is still \(former)")
    }
}
