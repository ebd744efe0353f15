// Sets or removes the link to the program to which `covey rollback` returns. A slot without a link is deleted later, together with
// others.

import GRPC
import Glibc
import Host
import Linux
import Operations
import Planner

struct SetRollbackTargetStep: JSONCommandStep, SynchronousStep {
    typealias Payload = RollbackTargetCommand

    private let request: AuthorizedRequest<CommandRequest<RollbackTargetCommand>>
    private let host: HostState

    init(_ request: AuthorizedRequest<CommandRequest<RollbackTargetCommand>>, _ host: HostState) {
        (self.request, self.host) = (request, host)
    }

    private var link: String { host.directories.previousBinaryLink(request.cluster) }
    private var previous: String { host.cluster(request.cluster).memberRelease.previousRelease() ?? "" }
    /// If the slot has been deleted meanwhile, there is no way back either.
    private func requested() throws(GRPCStatus) -> InstalledRelease? {
        try host.perform { try host.releases.release(request.payload().release) }
    }

    func alreadyDone() throws(GRPCStatus) -> String? {
        let name = try requested()?.name ?? ""
        guard previous == name else { return nil }
        return previous.isEmpty ? "no rollback target" : "rollback target is \(previous)"
    }

    func act() throws(GRPCStatus) -> String {
        if let wanted = try requested() {
            try host.pointLink(link, to: host.releases.path(wanted))
            return "rollback target is \(wanted.name)"
        }
        let given = previous
        try host.perform { () throws(SystemError) in try FileSystem.removeDurably(link) }
        return "rollback target \(given) removed"
    }

    func verify() throws(GRPCStatus) {
        let name = try requested()?.name ?? ""
        guard previous != name else { return }
        throw GRPCStatus(.failedPrecondition, "the rollback target on \(host.host.name) is still \(previous)")
    }
}
