// Sets or removes the link to the release that `covey release rollback` returns to. A release without a link is deleted later.

import AgentProtocol
import Host
import Linux
import Protobuf
import Rules

extension AgentPB.SetRollbackTargetRequest: StepRequest {}

struct SetRollbackTargetStep: SynchronousStep {
    static let method = RPC.Agent.setRollbackTarget
    static func name(_ request: AgentPB.SetRollbackTargetRequest) -> String { "set-rollback-target" }

    private let request: AuthorizedRequest<AgentPB.SetRollbackTargetRequest>
    let host: ManagedHost

    init(_ request: AuthorizedRequest<AgentPB.SetRollbackTargetRequest>, _ host: ManagedHost) {
        (self.request, self.host) = (request, host)
    }

    private var link: String { machine.paths.previousBinaryLink }
    private var previous: String { host.memberRelease.previousRelease() ?? "" }
    /// Nil if the release has been deleted meanwhile.
    private func requested() throws(AgentError) -> InstalledRelease? {
        try machine.perform { try host.memberRelease.releases.release(request.release) }
    }

    func alreadyDone() throws(AgentError) -> String? {
        let name = try requested()?.name ?? ""
        guard previous == name else { return nil }
        return previous.isEmpty ? "no rollback target" : "rollback target is \(previous)"
    }

    func act() throws(AgentError) -> String {
        if let wanted = try requested() {
            try machine.pointLink(link, to: host.memberRelease.releases.path(wanted))
            return "rollback target is \(wanted.name)"
        }
        let given = previous
        try machine.perform { () throws(SystemError) in try machine.disk.remove(link) }
        return "rollback target \(given) removed"
    }

    func verify() throws(AgentError) {
        let name = try requested()?.name ?? ""
        guard previous != name else { return }
        throw AgentError(.refused, "the rollback target on \(machine.name) is still \(previous)")
    }
}
