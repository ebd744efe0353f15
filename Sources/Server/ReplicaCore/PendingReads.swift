// Linearizable reads that write nothing to the log (ReadIndex). The leader confirms that it still leads, and names the index that a
// member must have applied before it responds. Reads that arrive while a request is in progress share the next one.
//
//     add -> waiting -> request with a new token -> confirm: at an index -> takeReady: the index is applied, the reads run
//
// The driver supplies the times, in any unit. The closures of reads are never called here; they are returned to the driver.

import GRPC
import Primitives
import Raft

package struct PendingReads {
    /// `body` receives nil when the applied state is recent enough, or otherwise the error.
    package typealias Read = (started: UInt64, body: (GRPCStatus?) -> Void)

    package struct InFlightRequest {
        /// One token per attempt. A response to any of them is valid, because every attempt began after the reads arrived.
        var tokens: [Bytes]
        var started: UInt64
        var lastSent: UInt64
        package var reads: [Read]
    }

    package struct ConfirmedBatch {
        var index: LogIndex
        package var asked: UInt64
        package var confirmed: UInt64
        package var reads: [Read]
    }

    /// The most ReadIndex requests in flight. A second one may start before the first has its response.
    private static let inFlightMax = 2

    private var waiting: [Read] = []
    private var inFlight: [InFlightRequest] = []
    private var confirmed: [ConfirmedBatch] = []

    package init() {}

    package var waitingCount: Int { waiting.count }
    package var mayRequest: Bool { !waiting.isEmpty && inFlight.count < PendingReads.inFlightMax }

    package mutating func add(_ read: Read) { waiting.append(read) }

    /// Sends one ReadIndex request for all waiting reads. `id`: must be unique across all members, and never be reused.
    package mutating func requestIndex(_ raft: inout RaftNode, id: UInt64, now: UInt64) {
        let token = Bytes(bigEndian: id)
        guard raft.readIndex(token) == .requested else { return }
        inFlight.append(InFlightRequest(tokens: [token], started: now, lastSent: now, reads: waiting))
        waiting = []
    }

    /// Retries the requests that were last sent before `moment`, each with a new token. Returns their previous tokens.
    @discardableResult
    package mutating func retry(_ raft: inout RaftNode, askedBefore moment: UInt64, now: UInt64, nextID: () -> UInt64) -> [Bytes] {
        var retried: [Bytes] = []
        for i in inFlight.indices where inFlight[i].lastSent < moment {
            let previous = inFlight[i].tokens[inFlight[i].tokens.count - 1]
            let token = raft.settings.injectedBugs.contains(.repeatsReadTokens) ? previous : Bytes(bigEndian: nextID())
            retried.append(previous)
            inFlight[i].lastSent = now
            inFlight[i].tokens.append(token)
            raft.readIndex(token)
        }
        return retried
    }

    /// Called for each response. Late and repeated ones are ignored.
    package mutating func confirm(_ state: ReadState, now: UInt64) {
        guard let position = inFlight.firstIndex(where: { $0.tokens.contains(state.token) }) else { return }
        let responded = inFlight.remove(at: position)
        confirmed.append(ConfirmedBatch(index: state.index, asked: responded.started, confirmed: now, reads: responded.reads))
    }

    /// Returns the reads that can run now that the state has everything up to `applied`.
    package mutating func takeReady(applied: LogIndex) -> [ConfirmedBatch] {
        guard confirmed.contains(where: { $0.index <= applied }) else { return [] }
        let ready = confirmed.filter { $0.index <= applied }
        confirmed.removeAll { $0.index <= applied }
        return ready
    }

    /// Takes the reads that have not been sent to a leader yet.
    package mutating func takeWaiting() -> [Read] {
        defer { waiting = [] }
        return waiting
    }

    /// Takes the reads whose request went to a member that no longer leads.
    package mutating func takeInFlight() -> [Read] {
        defer { inFlight = [] }
        return inFlight.flatMap(\.reads)
    }

    package mutating func takeAll() -> [Read] {
        defer { confirmed = [] }
        return takeInFlight() + takeWaiting() + confirmed.flatMap(\.reads)
    }

    /// Removes and returns the reads that began, or whose ReadIndex request began, before `moment`.
    package mutating func takeExpired(before moment: UInt64) -> [Read] {
        var expired: [Read] = []
        if let first = waiting.first, first.started < moment {
            expired = waiting.filter { $0.started < moment }
            waiting.removeAll { $0.started < moment }
        }
        for request in inFlight where request.started < moment { expired += request.reads }
        inFlight.removeAll { $0.started < moment }
        // Confirmed reads expire too, because their index may never be applied: the disk may have stalled, or the index may be wrong.
        for group in confirmed where group.asked < moment { expired += group.reads }
        confirmed.removeAll { $0.asked < moment }
        return expired
    }
}
