// Serializes all access to the host. The actor has its own thread, so its work may block. That thread never ends, which child processes
// rely on: they are killed when the thread that started them exits.

import Host
import IO
import Linux
import Rules

package actor HostActor {
    nonisolated let environment: HostEnvironment
    nonisolated let recent = RecentObservations()
    nonisolated let diskSpeedTest: DiskSpeedTest
    private let executor: any SerialExecutor
    private let host: ManagedHost
    /// The names of the long steps whose work is in progress.
    private var longSteps: Set<String> = []

    init(_ environment: HostEnvironment, _ makeHost: @Sendable () throws -> ManagedHost) rethrows {
        self.environment = environment
        diskSpeedTest = DiskSpeedTest(environment)
        executor = environment.runtime.makeExecutor(name: "host")
        host = try makeHost()
    }

    nonisolated var runtime: any HostRuntime { environment.runtime }

    package nonisolated var unownedExecutor: UnownedSerialExecutor { unsafe executor.asUnownedSerialExecutor() }

    /// `caller` is named in the audit records that `body` writes.
    package func run<Value: Sendable, Failure: Error>(as caller: Caller? = nil, _ body: @Sendable (ManagedHost) throws(Failure) -> Value)
        throws(Failure) -> Value
    {
        try withHost(as: caller, body)
    }

    private func withHost<Value, Failure: Error>(as caller: Caller?, _ body: (ManagedHost) throws(Failure) -> Value) throws(Failure)
        -> Value
    {
        host.log.caller = caller
        defer { host.log.caller = nil }
        host.refreshRecord()
        return try body(host)
    }

    func run<Step: LongRunningStep>(_ type: Step.Type, _ request: Step.Request, by caller: Caller) async throws(AgentError) -> Step.Response
    {
        let name = Step.name(request)
        let authorized = try withHost(as: caller) { host throws(AgentError) in try host.authorize(type, request, by: caller.principal) }
        // A coordinator that has lost its connection repeats the request until the step is done.
        guard longSteps.insert(name).inserted else {
            throw AgentError(.unavailable, "\(host.machine.name): \(name) is already in progress")
        }
        defer { longSteps.remove(name) }
        let header = authorized.step.header
        var step = Step(authorized, host)
        try withHost(as: caller) { host throws(AgentError) in try host.log.began(header, name) }
        do throws(AgentError) {
            if let evidence = try step.alreadyDone() {
                try withHost(as: caller) { host throws(AgentError) in try host.log.done(header, name, evidence) }
                return step.makeResponse(isChanged: false, evidence: evidence)
            }
            let product = try await Step.work(try step.begin(), runtime)
            return try withHost(as: caller) { host throws(AgentError) in
                // The lock may have been taken over meanwhile.
                _ = try host.authorize(type, request, by: caller.principal)
                let evidence = try step.finish(product)
                try step.verify()
                try host.log.done(header, name, evidence)
                return step.makeResponse(isChanged: step.isChanged, evidence: evidence)
            }
        } catch {
            throw withHost(as: caller) { $0.log.failed(header, name, error) }
        }
    }
}
