// Leases: keys that exist only as long as their owner keeps renewing the lease.
//
// A lease's remaining time is measured on the client's clock, from the moment a renewal was *sent*. So while `isAlive` is true, the lease
// cannot have expired on the servers. (Clocks may run at different rates; servers add their own margin.)

import GRPC
import Linux
import Primitives
import Protobuf

/// A lease that is renewed until it is revoked or this object is released. Keys put with ``id`` are deleted when it ends.
///
///     let lease = try await client.grantLease(ttl: .seconds(10))
///     try await client.put("services/web/7", "10.0.0.7:80", lease: lease.id)
///     ...
///     try await lease.revoke()       // the key is gone at once; without this, 10 seconds after the process exits
///
/// The lease is renewed every third of its TTL, through any member that responds. It is lost if no member responds before the TTL runs out,
/// or if another client revokes it. From then on ``isAlive`` is false and ``untilLost()`` returns.
public final class Lease: Sendable {
    private struct State: Sendable {
        var ttl: Duration
        /// The servers keep the lease at least until this time.
        var aliveUntil: Deadline
        var isLost = false
        var waiters: [Int: CheckedContinuation<Void, Never>] = [:]
        var nextWaiter = 0
    }

    /// The lease's ID. Pass it to `put` to attach a key to the lease.
    public let id: LeaseIdentifier
    let client: Client
    private let state: Mutex<State>
    private let keepAliveTask = Mutex<Task<Void, Never>?>(nil)

    init(_ client: Client, id: LeaseIdentifier, ttl: Duration, sent: Deadline, isKept: Bool) {
        self.client = client
        self.id = id
        state = Mutex(State(ttl: ttl, aliveUntil: sent + ttl))
        if isKept {
            // The task holds the lease only weakly, so that the lease ends when the caller releases it.
            let task = Task { [me = WeakReference(self), client] in await Lease.runKeepAlive(id, client, me) }
            keepAliveTask.withLock { $0 = task }
        }
    }

    deinit { keepAliveTask.withLock { $0?.cancel() } }

    /// The time to live that the cluster granted.
    public var ttl: Duration { state.withLock { $0.ttl } }

    /// False once the lease has expired or been revoked, or may have expired.
    public var isAlive: Bool {
        state.withLock { state in
            if state.aliveUntil.hasPassed { state.isLost = true }
            return !state.isLost
        }
    }

    /// Returns when the lease is lost or revoked; throws when the waiting task is cancelled.
    public func untilLost() async throws(ClientError) {
        let id = state.withLock { state in
            state.nextWaiter += 1
            return state.nextWaiter
        }
        let timer = Task { [weak self] in
            while let self, self.isAlive {
                // The sleep is cancelled when the caller stops waiting.
                guard (try? await Task.sleep(nanoseconds: self.remaining)) != nil else { return }
            }
            self?.markLost()
        }
        defer { timer.cancel() }
        await withTaskCancellationHandler {
            await withCheckedContinuation { waiter in
                let isOver = state.withLock { state in
                    // Read the cancellation flag only once. If it changed between two reads, the waiter could be both stored and resumed.
                    let isOver = state.isLost || Task.isCancelled
                    if !isOver { state.waiters[id] = waiter }
                    return isOver
                }
                if isOver { waiter.resume() }
            }
        } onCancel: {
            state.withLock { $0.waiters.removeValue(forKey: id) }?.resume()
        }
        if isAlive { throw .cancelled }
    }

    /// Renews the lease now. This is for leases that are not kept alive automatically. Returns the remaining time.
    @discardableResult
    public func renew(timeout: Duration? = nil) async throws(ClientError) -> Duration {
        let sent = Deadline.after(.zero)
        let left = try await client.renew(id, .after(timeout ?? client.configuration.timeout))
        renewed(left, sent: sent)
        guard left > .zero else { throw ClientError(EtcdError.leaseNotFound) }
        return left
    }

    /// Ends the lease and deletes its keys.
    public func revoke(timeout: Duration? = nil) async throws(ClientError) {
        markLost()
        keepAliveTask.withLock { $0?.cancel() }
        try await client.revokeLease(id, timeout: timeout)
    }

    // MARK: Keep-alive

    private var remaining: UInt64 { state.withLock { $0.aliveUntil.remaining } }

    private func renewed(_ left: Duration, sent: Deadline) {
        guard left > .zero else { return markLost() }
        state.withLock { state in
            state.ttl = left
            state.aliveUntil = max(state.aliveUntil, sent + left)
        }
    }

    private func markLost() {
        let waiters = state.withLock { state in
            state.isLost = true
            defer { state.waiters = [:] }
            return state.waiters
        }
        for waiter in waiters.values { waiter.resume() }
    }

    /// Renews the lease every third of its TTL, and sooner after a failure, until the lease is lost.
    private static func runKeepAlive(_ id: LeaseIdentifier, _ client: Client, _ lease: WeakReference<Lease>) async {
        var pause = lease.value?.ttl ?? .zero
        pause /= 3
        while (try? await Task.sleep(for: pause)) != nil {
            guard let alive = lease.value, alive.isAlive else {
                lease.value?.markLost()
                return
            }
            let ttl = alive.ttl
            // Limit each attempt so that there is time for another before the lease expires.
            let deadline = Deadline.after(ttl / 3)
            let sent = Deadline.after(.zero)
            do throws(ClientError) {
                let left = try await client.renew(id, deadline)
                alive.renewed(left, sent: sent)
                pause = left / 3
            } catch {
                if error == .closed { return alive.markLost() }
                pause = min(ttl / 10, .milliseconds(500))
            }
        }
    }
}

/// The state of a lease as the cluster reports it.
public struct LeaseInfo: Sendable {
    /// The lease's ID.
    public var id: LeaseIdentifier
    /// The time to live that was granted.
    public var granted: Duration
    /// The remaining time to live.
    public var remaining: Duration
    /// The keys attached to the lease, if they were requested.
    public var keys: [Blob]
}

extension Client {
    /// Creates a lease.
    ///
    /// - Parameters:
    ///   - ttl: The time to live, rounded up to whole seconds. The server raises a value below its minimum.
    ///   - id: Nil lets the cluster choose one.
    ///   - keptAlive: Renew the lease automatically for as long as the ``Lease`` object exists.
    public func grantLease(
        ttl: Duration, id: LeaseIdentifier? = nil, keptAlive: Bool = true, timeout: Duration? = nil
    ) async throws(ClientError) -> Lease {
        let sent = Deadline.after(.zero)
        let seconds = Int64(ttl.components.seconds) + (ttl.components.attoseconds > 0 ? 1 : 0)
        let response = try await leases.grant(LeaseGrantRequest(ttl: seconds, id: id?.number ?? 0), options(timeout))
        return Lease(self, id: LeaseIdentifier(number: response.id), ttl: .seconds(response.ttl), sent: sent, isKept: keptAlive)
    }

    /// Ends a lease by its id and deletes its keys.
    public func revokeLease(_ id: LeaseIdentifier, timeout: Duration? = nil) async throws(ClientError) {
        _ = try await leases.revoke(LeaseRevokeRequest(id: id.number), options(timeout))
    }

    /// Returns the state of a lease; nil if no lease has this ID.
    public func lease(_ id: LeaseIdentifier, keys: Bool = false, timeout: Duration? = nil) async throws(ClientError) -> LeaseInfo? {
        let response = try await leases.timeToLive(LeaseTimeToLiveRequest(id: id.number, keys: keys), options(timeout))
        guard response.ttl >= 0 else { return nil }
        return LeaseInfo(
            id: id, granted: .seconds(response.grantedTTL), remaining: .seconds(response.ttl), keys: response.keys.map { Blob($0) })
    }

    /// The ids of all leases.
    public func leaseIDs(timeout: Duration? = nil) async throws(ClientError) -> [LeaseIdentifier] {
        try await leases.list(LeaseLeasesRequest(), options(timeout)).leases.map { LeaseIdentifier(number: $0.id) }
    }

    /// Renews a lease once, on a stream with one request and one response. Renewal is idempotent, so every endpoint is tried until one
    /// responds or the deadline passes. Returns zero if the lease does not exist.
    func renew(_ id: LeaseIdentifier, _ deadline: Deadline) async throws(ClientError) -> Duration {
        var attempt = 1
        while true {
            do throws(ClientError) { return .seconds(try await keepAliveOnce(id.number, CallOptions(deadline: deadline)).ttl) } catch {
                attempt += 1
                let endpoints = configuration.endpoints.count
                let isRetryable =
                    RetryPolicy.isUnavailable(error.status) || RetryPolicy.isLearnerRejection(error.status, endpoints: endpoints)
                guard isRetryable, attempt <= RetryPolicy.attemptsMax else { throw error }
                let pause = RetryPolicy.backoff(beforeAttempt: attempt, endpoints: endpoints)
                guard pause.nanoseconds < deadline.remaining else { throw error }
                guard (try? await Task.sleep(for: pause)) != nil else { throw .cancelled }
            }
        }
    }
}

extension Deadline {
    static func + (start: Deadline, time: Duration) -> Deadline {
        let (sum, overflow) = start.nanoseconds.addingReportingOverflow(time.nanoseconds)
        return overflow ? .never : Deadline(nanoseconds: sum)
    }
}

extension Client {
    /// Renews a lease through the first member that responds.
    package func keepAliveOnce(_ id: Int64, _ options: CallOptions) async throws(ClientError) -> LeaseKeepAliveResponse {
        let endpoints = options.endpoint == nil ? configuration.endpoints.count : 1
        let share = Duration.nanoseconds((options.deadline ?? .never).remaining) / endpoints
        return try await HedgedCall(endpoints: endpoints, delay: min(share, .milliseconds(500))).run { [self] in
            do throws(ClientError) { return .success(try await keepAliveOnNewStream(id, options)) } catch { return .failure(error) }
        }.get()
    }

    private func keepAliveOnNewStream(_ id: Int64, _ options: CallOptions) async throws(ClientError) -> LeaseKeepAliveResponse {
        var authentications = 0
        while true {
            let stream = leases.keepAlive(options)
            do throws(ClientError) {
                try await stream.send(LeaseKeepAliveRequest(id: id))
                if let response = try await stream.next() { return response }
                throw ClientError(code: .unavailable, message: "the keep-alive stream ended")
            } catch {
                authentications += 1
                guard logsInAgain(after: error), authentications <= RetryPolicy.authenticationsMax else { throw error }
            }
        }
    }
}
