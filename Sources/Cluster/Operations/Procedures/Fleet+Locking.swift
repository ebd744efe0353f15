// Claims a cluster, runs an operation, and releases the cluster. Everything that changes a cluster goes through here.

import AgentAPI
import Protobuf

extension Fleet {
    /// An operation that stops midway keeps its claim, so that nothing else can begin until somebody has dealt with it.
    package func withLock(
        _ kind: String, _ arguments: [String], resuming: AgentPB.Operation? = nil, requiresAllAgents: Bool = false,
        without absent: Set<String> = [],
        plan: String = "",
        _ act: (LockToken) async throws(OperationError) -> Void
    ) async throws(OperationError) {
        interruption.begin()
        defer { interruption.end() }
        let lock = try await acquireLock(
            kind, arguments, resuming: resuming, requiresAllAgents: requiresAllAgents, without: absent, plan: plan)
        if interruption.isRequested && resuming == nil {
            await releaseLock(lock, "aborted", "interrupted before the first step")
            throw OperationError(text: "interrupted; nothing was changed")
        }
        events.log("op \(lock.operation.id) · epoch \(lock.operation.epoch) · \(lock.operation.owner)")
        progressPublisher.begin(lock)
        defer { progressPublisher.end() }
        do throws(OperationError) { try await act(lock) } catch { throw await handleFailure(error, lock, isResumed: resuming != nil) }
        await releaseLock(lock, "done", "")
    }

    /// Releases the claim unless the operation has to be continued, and then says how to do that.
    private func handleFailure(_ error: OperationError, _ lock: LockToken, isResumed: Bool) async -> OperationError {
        // A resumed operation was begun before. It stays open and half done, whatever refuses to continue now.
        if error.code == 3 && !isResumed {
            await releaseLock(lock, "failed", error.text)
            return error
        }
        if error.wasRolledBack {
            await releaseLock(lock, "aborted", error.text)
            return error
        }
        // A recovery stops the members itself, so their silence is no news.
        let isFenced = [QuorumLossRecovery.kind, ClusterRestore.kind].contains(lock.operation.kind)
        let left = isFenced ? "" : await membership.quorumAdvice().map { "current state: \($0)\n" } ?? ""
        if !isResumed && !agents.hasMadeChanges.isSet {
            await releaseLock(lock, "failed", error.text)
            return OperationError(text: "\(error.text)\nNothing was changed, and no operation is left open.")
        }
        let id = lock.operation.id
        let next = "next: covey op resume \(id) -f \(file.path)   |   covey op abort \(id) -f \(file.path)"
        return OperationError(code: 4, text: "STOPPED: \(error.text)\n\(left)\(next)")
    }
}
