// Registers every step and query with the gRPC server of the agent.

import GRPC
import Protobuf
import Transport

extension AgentService {
    func routeStepsAndQueries() {
        let router = server.router
        for step in HostSteps.all { serve(step, router) }
        for step in HostSteps.long { serve(step, router) }
        for question in HostQuestions.all { serve(question, router) }
    }

    private func serve<Step: HostStep>(_ step: Step.Type, _ router: GRPCRouter) {
        router.unary(Step.method.path) { [unowned self] context, message in
            guard let request = admit(context, message, Step.Request.self, forAgents: Step.isForConductors) else { return }
            let caller = context.peer.commonName ?? ""
            run(context) { keeper throws(GRPCStatus) in try keeper.carryOut(step, request, by: caller) }
        }
    }

    private func serve<Step: LongHostStep>(_ step: Step.Type, _ router: GRPCRouter) {
        router.unary(Step.method.path) { [unowned self] context, message in
            guard let request = admit(context, message, Step.Request.self, forAgents: Step.isForConductors) else { return }
            answer(context) { agent, caller throws(GRPCStatus) in try await agent.carryOut(step, request, by: caller) }
        }
    }

    private func serve<Question: HostQuestion>(_ type: Question.Type, _ router: GRPCRouter) {
        router.unary(Question.method.path) { [unowned self] context, message in
            guard let question = admit(context, message, Question.Question.self, forAgents: Question.isForAgents) else { return }
            answer(context) { agent, caller throws(GRPCStatus) in try await Question.answer(question, caller, agent) }
        }
    }
}
