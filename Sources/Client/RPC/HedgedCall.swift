// Makes an idempotent call that one sick member must not delay, such as the renewal of a lease. While there is no response, it starts
// another attempt, which the pool sends to the next endpoint. Earlier attempts go on, because the whole cluster may be slow.

struct HedgedCall<Value: Sendable> {
    private enum Event: Sendable {
        case ended(Result<Value, ClientError>)
        case delayPassed
    }

    /// The maximum number of attempts.
    let endpoints: Int
    let delay: Duration

    /// Returns the first success, the first error that no other member would avoid, or the last error.
    func run(_ attempt: @escaping @Sendable () async -> Result<Value, ClientError>) async -> Result<Value, ClientError> {
        guard endpoints > 1 else { return await attempt() }
        return await withTaskGroup(of: Event.self) { [delay] group in
            defer { group.cancelAll() }
            var started = 0
            var failed = 0
            var next: Event? = .delayPassed
            while let event = next {
                if case .ended(let result) = event {
                    failed += 1
                    guard case .failure(let error) = result, isTransient(error), failed < endpoints else { return result }
                }
                if started < endpoints {
                    started += 1
                    group.addTask { .ended(await attempt()) }
                    group.addTask {
                        // A cancellation also ends the attempts.
                        try? await Task.sleep(for: delay)
                        return .delayPassed
                    }
                }
                next = await group.next()
            }
            return .failure(.cancelled)
        }
    }

    private func isTransient(_ error: ClientError) -> Bool {
        RetryPolicy.isUnavailable(error.status) || RetryPolicy.isLearnerRejection(error.status, endpoints: endpoints)
    }
}
