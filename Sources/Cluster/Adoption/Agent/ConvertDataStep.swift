// Converts the data of this host's member to the other engine in place, keeping its identity and its log. The old data is kept
// beside it. The server must be stopped. The caller masks the unit first, because starting the wrong engine on the data would
// damage it.

import Advice
import AgentProtocol
import Host
import IO
import Protobuf
import Rules

extension AgentPB.ChangeEngineRequest: StepRequest {
    package var validationError: String? { ["covey", "etcd"].contains(engine) ? nil : "\(engine.reported) is not an engine" }
}

struct ConvertDataStep: LongRunningStep {
    static let method = RPC.Agent.changeEngine
    static func name(_ request: AgentPB.ChangeEngineRequest) -> String { "change-engine" }
    struct Plan: Sendable {
        var places: MemberDataPaths
        var engine: String
    }

    private let request: AuthorizedRequest<AgentPB.ChangeEngineRequest>
    let host: ManagedHost
    private var engine: String { request.engine }

    init(_ request: AuthorizedRequest<AgentPB.ChangeEngineRequest>, _ host: ManagedHost) {
        (self.request, self.host) = (request, host)
    }

    func alreadyDone() throws(AgentError) -> String? {
        let places = try MemberDataPaths(machine)
        let current = try machine.perform { try places.engine }
        return current == engine && !places.isPartlyConverted ? "the data is in \(engine) format" : nil
    }

    func begin() throws(AgentError) -> Plan {
        let places = try MemberDataPaths(machine)
        try machine.requireServerStopped()
        guard try !machine.perform({ try places.engine }).isEmpty || places.isPartlyConverted else {
            throw AgentError(
                .refused,
                "there is no data in \(machine.displayPath(places.data)) on \(machine.name); to resync from the other members: "
                    + Remedy.rebuild(host: machine.name).description)
        }
        try host.adoptedUnit.takeDataOwnership()
        return Plan(places: places, engine: engine)
    }

    static func work(_ plan: Plan, _ runtime: any HostRuntime) async throws(AgentError) -> Bool {
        guard let complaint = await runtime.offload({ plan.places.convert(to: plan.engine) }) else { return true }
        throw AgentError(.refused, complaint)
    }

    func finish(_ product: Bool) throws(AgentError) -> String {
        let (places, former) = (try MemberDataPaths(machine), engine == "covey" ? "etcd" : "covey")
        // Each conversion takes the first name that is free, so the newest copy need not have the highest number.
        let pattern = "member.\(former)"
        let copies = try machine.perform { try machine.disk.names(in: places.data) }.filter { $0.hasPrefix(pattern) }
        let name = copies.count == 1 ? copies[0] : "the newest \(pattern)*"
        return "the data is in \(engine) format; the old data is kept in \(machine.displayPath(places.data)), as \(name)"
    }

    func verify() throws(AgentError) {
        guard try alreadyDone() == nil else { return }
        throw AgentError(.failed, "\(machine.name): the data is still not in \(engine) format")
    }
}
