// Questions to an agent that change nothing and need no claim. Each has its own file and an entry in `HostQuestions`.

import GRPC
import Host
import JSON
import Planner
import Protobuf

protocol HostQuestion: SendableMetatype {
    associatedtype Question: WireMessage
    associatedtype Answer: WireMessage

    static var method: MethodDescriptor { get }
    /// Whether agents of other hosts may ask, and not only operators.
    static var isForAgents: Bool { get }
    /// Runs beside the host's thread; `agent.host(as: caller) { keeper in ... }` gets there.
    static func answer(_ question: Question, _ caller: AuditCaller, _ agent: AgentService) async throws(GRPCStatus) -> Answer
}

enum HostQuestions {
    static let all: [any HostQuestion.Type] = [
        JournalQuestion.self, AuditQuestion.self, HandshakeQuestion.self, BackupQuestion.self, RemainsQuestion.self,
        PredecessorsQuestion.self, TrustedAuthorities.self, FormerPrograms.self, LastHoursQuestion.self, APIServerQuestion.self,
        AccessQuestion.self, NewsOfOperation.self,
    ]
}

/// A question without a message of its own in agent.proto.
protocol OrderedQuestion: HostQuestion where Question == Ordered<Order>, Answer == OrderAnswer {
    associatedtype Order: HostOrder
    static func facts(
        _ order: Order, of cluster: String, _ caller: AuditCaller, _ agent: AgentService
    ) async throws(GRPCStatus) -> JSONValue
}

extension OrderedQuestion {
    static var method: MethodDescriptor { Question.method }
    static var isForAgents: Bool { false }

    static func answer(_ question: Question, _ caller: AuditCaller, _ agent: AgentService) async throws(GRPCStatus) -> Answer {
        guard let order = question.wanted, let cluster = question.header?.cluster, isPlainName(cluster) else {
            throw GRPCStatus(.invalidArgument, question.complaint ?? "the request must name a cluster")
        }
        return OrderAnswer(isChanged: false, evidence: "", facts: try await facts(order, of: cluster, caller, agent))
    }
}
