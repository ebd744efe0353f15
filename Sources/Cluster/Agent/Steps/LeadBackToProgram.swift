// Sets or removes the link to the program to which `covey rollback` returns. A slot without a link is deleted later, together with
// others.

import GRPC
import Glibc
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
        return former.isEmpty ? "there is no program to go back to" : "covey rollback returns to \(former)"
    }

    func act() throws(GRPCStatus) -> String {
        if let wanted {
            try host.pointLink(link, to: host.slots.path(wanted))
            return "covey rollback returns to \(wanted.name)"
        }
        let given = former
        unsafe unlink(link)
        Folder.sync(of: link)
        return "covey rollback no longer returns to \(given)"
    }

    func prove() throws(GRPCStatus) {
        guard former != wanted?.name ?? "" else { return }
        throw GRPCStatus(.failedPrecondition, "covey rollback still returns to \(former) on \(host.host.name)")
    }
}
