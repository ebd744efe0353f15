// A step that would block the host's thread for too long: copies, downloads, hashes of whole stores. It begins and ends on that
// thread, and its main part runs beside it. The caller waits with a deadline of its own; if it gives up, the step continues anyway.

import GRPC
import Host
import Protobuf

protocol LongRunningStep: AgentStep {
    associatedtype Plan: Sendable
    associatedtype Product: Sendable

    /// Runs on the host's thread and collects what the work needs.
    mutating func begin() throws(GRPCStatus) -> Plan
    /// Runs beside the host's thread. What it leaves must not take effect before `finish`, because another operation may hold the
    /// cluster by then, or the agent may be killed.
    static func work(_ plan: Plan) async throws(GRPCStatus) -> Product
    /// Runs on the host's thread, if the operation still holds the cluster. Returns what was done.
    mutating func finish(_ product: Product) throws(GRPCStatus) -> String
}

extension AgentService {
    func runLongStep<Step: LongRunningStep>(
        _ type: Step.Type, _ request: Step.Request, by caller: AuditCaller
    ) async throws(GRPCStatus) -> Step.Response {
        let opened = try await host(as: caller) { hostState throws(GRPCStatus) in
            try RunningStep(type, try hostState.authorize(type, request, by: caller.name), hostState)
        }
        guard let plan = opened.plan else { return opened.respond(isChanged: false) }
        let result: Result<Step.Product, GRPCStatus>
        do throws(GRPCStatus) { result = .success(try await Step.work(plan)) } catch { result = .failure(error) }
        return try await host(as: caller) { _ throws(GRPCStatus) in try opened.close(result) }
    }
}

/// A long step that is running.
// Touched on the host's thread only, but for its plan, which does not change.
private final class RunningStep<Step: LongRunningStep>: @unchecked Sendable {
    /// Nil when there is nothing left to do.
    private(set) var plan: Step.Plan?
    private var step: Step
    private let header: AgentPB.StepHeader
    private let name: String
    private let hosted: HostedCluster
    private var evidence = ""

    init(_ type: Step.Type, _ request: AuthorizedRequest<Step.Request>, _ host: HostState) throws(GRPCStatus) {
        header = request.header
        name = Step.name(request.request)
        hosted = host.cluster(request.cluster)
        step = Step(request, host)
        guard hosted.longSteps.insert(name).inserted else {
            // A caller who lost the connection may ask again until the step is done.
            throw GRPCStatus(.unavailable, "\(host.host.name): \(name) is already in progress")
        }
        do throws(GRPCStatus) {
            try hosted.steps.began(header, name)
            do throws(GRPCStatus) {
                if let found = try step.alreadyDone() {
                    evidence = found
                    try hosted.steps.done(header, name, found)
                    hosted.longSteps.remove(name)
                } else {
                    plan = try step.begin()
                }
            } catch { throw try hosted.steps.failed(header, name, error) }
        } catch {
            hosted.longSteps.remove(name)
            throw error
        }
    }

    func close(_ result: Result<Step.Product, GRPCStatus>) throws(GRPCStatus) -> Step.Response {
        defer { hosted.longSteps.remove(name) }
        do throws(GRPCStatus) {
            let product = try result.get()
            // An operation that has taken the cluster over meanwhile must not find what this one left.
            try hosted.operationLock.checkFencingToken(header)
            evidence = try step.finish(product)
            try step.verify()
            try hosted.steps.done(header, name, evidence)
            return respond(isChanged: step.isChanged)
        } catch { throw try hosted.steps.failed(header, name, error) }
    }

    func respond(isChanged: Bool) -> Step.Response { step.makeResponse(isChanged: isChanged, evidence: evidence) }
}
