// Starts, stops, enables and masks the server, as far as `MemberGuard` allows.

import Advice
import AgentProtocol
import Host
import Protobuf
import Rules

extension AgentPB.ControlRequest: StepRequest {}

struct ControlServerStep: SynchronousStep {
    static let method = RPC.Agent.control
    static let allowsAgents = true

    static func name(_ request: AgentPB.ControlRequest) -> String {
        let names: [AgentPB.ControlRequest.Action: String] = [
            .start: "start", .stop: "stop", .restart: "restart", .enable: "enable", .disable: "disable", .mask: "mask", .unmask: "unmask",
        ]
        return request.actions.map { names[$0] ?? "verb-\($0.rawValue)" }.joined(separator: "+")
    }

    private let request: AuthorizedRequest<AgentPB.ControlRequest>
    let host: ManagedHost
    private(set) var isChanged = false

    init(_ request: AuthorizedRequest<AgentPB.ControlRequest>, _ host: ManagedHost) { (self.request, self.host) = (request, host) }

    mutating func act() throws(AgentError) -> String {
        do throws(AgentError) {
            let response = try host.memberGuard.control(request.actions, request.step)
            isChanged = response.isChanged
            return response.evidence
        } catch {
            guard error.kind == .refused, request.actions.contains(where: { $0 == .start || $0 == .restart }), let advice else {
                throw error
            }
            machine.emit(.startRefused(error.message + advice))
            throw AgentError(.refused, error.message + advice)
        }
    }

    /// What to append to a refused start. Nil if the data and the membership are not the reason.
    private var advice: String? {
        let (record, data, rebuild) = (request.step.record, MemberData(machine).read(), Remedy.rebuild(host: machine.name).description)
        guard let member = record.activeMembership?.member(named: machine.name), data.state != .unknown else { return "" }
        if data.state == .absent { return member.wasStarted ? "; to resync from the other members: \(rebuild)" : nil }
        if record.owner(of: data, on: machine.name) == .currentMember { return nil }
        return ". Move each member's data back to its own host; if the data of \(machine.name) is lost: \(rebuild)"
    }
}
