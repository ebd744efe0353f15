// Caches the auth token that a client with credentials sends with each call. The first call that needs a token requests it, and a new one
// is requested when a server rejects it.

import Linux

final class AuthTokenCache: Sendable {
    /// The result of a token request. The token is nil if the cluster has authentication disabled.
    typealias TokenResult = Result<String?, ClientError>

    private struct State: Sendable {
        var response: String??
        var isRequesting = false
        var waiters: [Int: CheckedContinuation<TokenResult, Never>] = [:]
        var nextWaiter = 0
    }

    /// Requests a new token; nil for clients without a user.
    private let requestToken: (@Sendable () async -> TokenResult)?
    private let state: Mutex<State>

    init(fixed: String?, ask: (@Sendable () async -> TokenResult)?) {
        self.requestToken = fixed == nil ? ask : nil
        state = Mutex(State(response: ask == nil || fixed != nil ? .some(fixed) : nil))
    }

    var canAuthenticate: Bool { requestToken != nil }

    /// Returns the current token, and waits for one until the deadline if necessary.
    func token(_ deadline: Deadline) async throws(ClientError) -> String? {
        if let known = state.withLock({ $0.response }) { return known }
        guard let requestToken else { return nil }
        let id = state.withLock { state in
            state.nextWaiter += 1
            return state.nextWaiter
        }
        // Times out only this waiter. The token request continues for the other waiters.
        let alarm = Task {
            guard !deadline.isNever else { return }
            // The sleep is cancelled when the token arrives.
            guard (try? await Task.sleep(nanoseconds: deadline.remaining)) != nil else { return }
            resume(id, .failure(.deadlineExceeded))
        }
        defer { alarm.cancel() }
        let response: TokenResult = await withTaskCancellationHandler {
            await withCheckedContinuation { continuation in
                let (known, begins) = state.withLock { state -> (String??, Bool) in
                    if let known = state.response { return (.some(known), false) }
                    state.waiters[id] = continuation
                    defer { state.isRequesting = true }
                    return (nil, !state.isRequesting)
                }
                if let known { continuation.resume(returning: .success(known)) }
                if begins { Task { finishRequest(await requestToken()) } }
                if Task.isCancelled { resume(id, .failure(.cancelled)) }
            }
        } onCancel: {
            resume(id, .failure(.cancelled))
        }
        return try response.get()
    }

    private func finishRequest(_ response: TokenResult) {
        let waiters = state.withLock { state in
            state.isRequesting = false
            if case .success(let token) = response { state.response = .some(token) }
            defer { state.waiters = [:] }
            return state.waiters
        }
        for waiter in waiters.values { waiter.resume(returning: response) }
    }

    private func resume(_ waiter: Int, _ response: TokenResult) {
        state.withLock { $0.waiters.removeValue(forKey: waiter) }?.resume(returning: response)
    }

    /// Discards a token that a server has rejected, unless a newer one has replaced it already.
    func invalidate(_ token: String?) {
        guard requestToken != nil else { return }
        state.withLock { state in
            if let known = state.response, known == token { state.response = nil }
        }
    }
}
