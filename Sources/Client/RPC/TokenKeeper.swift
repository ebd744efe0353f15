// Caches the auth token that a client with credentials sends with each call. The first call that needs a token requests it, and a new one
// is requested when a server rejects it.

import Linux

final class TokenKeeper: Sendable {
    /// Nil when the cluster does not use authentication, so that calls need no token.
    typealias Answer = Result<String?, ClientError>

    private struct State: Sendable {
        var answer: String??
        var isAsking = false
        var waiters: [Int: CheckedContinuation<Answer, Never>] = [:]
        var nextWaiter = 0
    }

    /// Requests a new token; nil for clients without a user.
    private let ask: (@Sendable () async -> Answer)?
    private let state: Mutex<State>

    init(fixed: String?, ask: (@Sendable () async -> Answer)?) {
        self.ask = fixed == nil ? ask : nil
        state = Mutex(State(answer: ask == nil || fixed != nil ? .some(fixed) : nil))
    }

    var canAsk: Bool { ask != nil }

    /// Returns the current token, and waits for one until the deadline if necessary.
    func token(_ deadline: Deadline) async throws(ClientError) -> String? {
        if let known = state.withLock({ $0.answer }) { return known }
        guard let ask else { return nil }
        let id = state.withLock { state in
            state.nextWaiter += 1
            return state.nextWaiter
        }
        // The timeout of this waiter. The request itself continues for the others.
        let alarm = Task {
            guard !deadline.isNever else { return }
            // The sleep is cancelled when the token arrives.
            guard (try? await Task.sleep(nanoseconds: deadline.remaining)) != nil else { return }
            resume(id, .failure(.deadlineExceeded))
        }
        defer { alarm.cancel() }
        let answer: Answer = await withTaskCancellationHandler {
            await withCheckedContinuation { continuation in
                let (known, begins) = state.withLock { state -> (String??, Bool) in
                    if let known = state.answer { return (.some(known), false) }
                    state.waiters[id] = continuation
                    defer { state.isAsking = true }
                    return (nil, !state.isAsking)
                }
                if let known { continuation.resume(returning: .success(known)) }
                if begins { Task { answered(await ask()) } }
                if Task.isCancelled { resume(id, .failure(.cancelled)) }
            }
        } onCancel: {
            resume(id, .failure(.cancelled))
        }
        return try answer.get()
    }

    private func answered(_ answer: Answer) {
        let waiters = state.withLock { state in
            state.isAsking = false
            if case .success(let token) = answer { state.answer = .some(token) }
            defer { state.waiters = [:] }
            return state.waiters
        }
        for waiter in waiters.values { waiter.resume(returning: answer) }
    }

    private func resume(_ waiter: Int, _ answer: Answer) {
        state.withLock { $0.waiters.removeValue(forKey: waiter) }?.resume(returning: answer)
    }

    /// Discards a token that a server has rejected, unless a newer one has replaced it already.
    func forget(_ token: String?) {
        guard ask != nil else { return }
        state.withLock { state in
            if let known = state.answer, known == token { state.answer = nil }
        }
    }
}
