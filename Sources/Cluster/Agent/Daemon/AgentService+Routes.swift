// Registers every step and query with the gRPC server of the agent.

import GRPC
import Protobuf
import Transport

extension AgentService {
    func routeStepsAndQueries() {
        let router = server.router
        for step in AgentStepRegistry.all { serve(step, router) }
        for step in AgentStepRegistry.long { serve(step, router) }
        for request in AgentQueryRegistry.all { serve(request, router) }
    }

    private func serve<Step: SynchronousStep>(_ step: Step.Type, _ router: GRPCRouter) {
        router.unary(Step.method.path) { [unowned self] context, message in
            guard let request = authorizeAndDecode(context, message, Step.Request.self, forAgents: Step.allowsCoordinators) else { return }
            let caller = context.peer.commonName ?? ""
            run(context) { hostState throws(GRPCStatus) in try hostState.runStep(step, request, by: caller) }
        }
    }

    private func serve<Step: LongRunningStep>(_ step: Step.Type, _ router: GRPCRouter) {
        router.unary(Step.method.path) { [unowned self] context, message in
            guard let request = authorizeAndDecode(context, message, Step.Request.self, forAgents: Step.allowsCoordinators) else { return }
            respondAsync(context) { agent, caller throws(GRPCStatus) in try await agent.runLongStep(step, request, by: caller) }
        }
    }

    private func serve<Request: AgentQuery>(_ type: Request.Type, _ router: GRPCRouter) {
        router.unary(Request.method.path) { [unowned self] context, message in
            guard let request = authorizeAndDecode(context, message, Request.Request.self, forAgents: Request.allowsAgentCallers) else {
                return
            }
            respondAsync(context) { agent, caller throws(GRPCStatus) in try await Request.respond(request, caller, agent) }
        }
    }
}
