// Claims a cluster, runs an operation, and releases the cluster. Everything that changes a cluster goes through here.

import AgentAPI
import Protobuf

extension Fleet {
    /// An operation that stops midway keeps its claim, so that nothing else can begin until somebody has dealt with it.
    package func hold(
        _ kind: String, _ arguments: [String], resuming: AgentPB.Operation? = nil, needsAll: Bool = false, without absent: Set<String> = [],
        plan: String = "",
        _ act: (Held) async throws(FleetFailure) -> Void
    ) async throws(FleetFailure) {
        interruption.begin()
        defer { interruption.end() }
        let held = try await claim(kind, arguments, resuming: resuming, needsAll: needsAll, without: absent, plan: plan)
        if interruption.isAsked && resuming == nil {
            await release(held, "aborted", "interrupted before the first step")
            throw FleetFailure(text: "interrupted; nothing was changed")
        }
        events.tell("op \(held.operation.id) · epoch \(held.operation.epoch) · \(held.operation.owner)")
        news.begin(held)
        defer { news.end() }
        do throws(FleetFailure) { try await act(held) } catch { throw await stopped(error, held, isResumed: resuming != nil) }
        await release(held, "done", "")
    }

    /// Releases the claim unless the operation has to be continued, and then says how to do that.
    private func stopped(_ error: FleetFailure, _ held: Held, isResumed: Bool) async -> FleetFailure {
        // A resumed operation was begun before. It stays open and half done, whatever refuses to continue now.
        if error.code == 3 && !isResumed {
            await release(held, "failed", error.text)
            return error
        }
        if error.isTakenBack {
            await release(held, "aborted", error.text)
            return error
        }
        // A recovery stops the members itself, so their silence is no news.
        let isFenced = [Recovery.kind, Restoration.kind].contains(held.operation.kind)
        let left = isFenced ? "" : await membership.wayBack().map { "current state: \($0)\n" } ?? ""
        if !isResumed && !agents.changes.isMarked {
            await release(held, "failed", error.text)
            return FleetFailure(text: "\(error.text)\nNothing was changed, and no operation is left open.")
        }
        let id = held.operation.id
        let next = "next: covey op resume \(id) -f \(file.path)   |   covey op abort \(id) -f \(file.path)"
        return FleetFailure(code: 4, text: "STOPPED: \(error.text)\n\(left)\(next)")
    }
}
