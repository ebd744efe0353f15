// Locks and elections. Each is a queue of keys in the cluster; a client holds its position with a lease that it keeps alive.

import GRPC
import Primitives
import Protobuf

/// A lock that this client holds. ``Client/lock(_:ttl:timeout:)`` returns it.
public final class Lock: Sendable {
    /// The key that represents the lock. It exists exactly as long as the lock is held.
    public let key: Blob
    /// The lease that keeps the lock.
    public let lease: Lease
    private let client: Client

    init(_ client: Client, key: Blob, lease: Lease) {
        self.client = client
        self.key = key
        self.lease = lease
    }

    /// False once another client holds the lock, or may hold it. Check this before each action that needs the lock, or better, add
    /// ``condition`` to a transaction so that the cluster checks it atomically.
    public var isHeld: Bool { lease.isAlive }

    /// A condition for transactions that may only succeed while the lock is held.
    public var condition: Transaction.Condition { .exists(key) }

    /// Releases the lock.
    public func unlock(timeout: Duration? = nil) async throws(ClientError) {
        // The key is deleted together with the lease.
        try await lease.revoke(timeout: timeout)
    }
}

extension Client {
    /// Acquires a lock, waiting at most `timeout`.
    ///
    /// - Parameter ttl: How long the lock stays held after this process crashes.
    public func lock(_ name: Blob, ttl: Duration = .seconds(10), timeout: Duration? = nil) async throws(ClientError) -> Lock {
        let deadline = Deadline.after(timeout)
        let lease = try await grantLease(ttl: ttl)
        // Retrying is safe: a lease has at most one position in the queue.
        let request = LockRequest(name: name.bytes, lease: lease.id.number)
        do throws(ClientError) {
            let response = try await locks.lock(request, CallOptions(deadline: deadline, isSafe: true))
            return Lock(self, key: Blob(response.key), lease: lease)
        } catch {
            await revokeIgnoringErrors(lease)
            throw error
        }
    }

    /// Runs `body` while holding a lock. When the lock is lost, `body` is cancelled and the call throws.
    ///
    ///     try await client.withLock("deploy") { lock in
    ///         try await client.transaction().when(lock.condition).then(.put("deployed", "7")).commit()
    ///     }
    @discardableResult
    public func withLock<Result: Sendable>(
        _ name: Blob, ttl: Duration = .seconds(10), timeout: Duration? = nil,
        _ body: @escaping @Sendable (Lock) async throws -> Result
    ) async throws -> Result {
        let lock = try await lock(name, ttl: ttl, timeout: timeout)
        let result = await holding(lock.lease) { try await body(lock) }
        await revokeIgnoringErrors(lock.lease)
        return try result.get()
    }

    /// Returns the body's result, or throws as soon as the lease is lost.
    private func holding<Result: Sendable>(
        _ lease: Lease, _ body: @escaping @Sendable () async throws -> Result
    ) async -> Swift.Result<Result, any Error> {
        await withTaskGroup(of: Swift.Result<Result, any Error>?.self) { group in
            group.addTask {
                do { return .success(try await body()) } catch { return .failure(error) }
            }
            group.addTask {
                // An error means that the wait was cancelled, because the body has ended.
                do { try await lease.untilLost() } catch { return nil }
                return .failure(ClientError(EtcdError.sessionExpired))
            }
            defer { group.cancelAll() }
            for await result in group { if let result { return result } }
            return .failure(CancellationError())
        }
    }

    /// Revokes the lease, even if the caller's task is cancelled. Errors are ignored, because the lease then expires by itself.
    private func revokeIgnoringErrors(_ lease: Lease) async {
        await Task { try? await lease.revoke() }.value
    }

    /// Campaigns in an election and waits until it is won.
    ///
    ///     let leadership = try await client.campaign(in: "scheduler", value: "host-7")
    ///     ... while leadership.isLeader ...
    ///     try await leadership.resign()
    ///
    /// - Parameters:
    ///   - value: The value that others see for the leader.
    ///   - ttl: How long the leadership stays held after this process crashes.
    public func campaign(
        in election: Blob, value: Blob, ttl: Duration = .seconds(10), timeout: Duration? = nil
    ) async throws(ClientError) -> Leadership {
        let deadline = Deadline.after(timeout)
        let lease = try await grantLease(ttl: ttl)
        let request = CampaignRequest(name: election.bytes, lease: lease.id.number, value: value.bytes)
        do throws(ClientError) {
            let response = try await elections.campaign(request, CallOptions(deadline: deadline, isSafe: true))
            guard let key = response.leader else { throw ClientError(code: .internal, message: "the campaign response has no leader key") }
            return Leadership(self, key, lease)
        } catch {
            await revokeIgnoringErrors(lease)
            throw error
        }
    }

    /// Returns the current leader of an election; nil if there is none.
    public func leader(of election: Blob, timeout: Duration? = nil) async throws(ClientError) -> KeyValuePair? {
        do throws(ClientError) {
            return try await elections.leader(LeaderRequest(name: election.bytes), options(timeout)).kv.map { KeyValuePair($0) }
        } catch {
            if error.message == EtcdError.electionNoLeader.message { return nil }
            throw error
        }
    }

    /// Observes an election: the current leader and all later ones, with the values they proclaim. The sequence reconnects by itself.
    public func leaders(of election: Blob) -> LeaderSequence { LeaderSequence(client: self, election: election) }
}

/// An election that this client has won, until it resigns or loses it. ``Client/campaign(in:value:ttl:timeout:)`` returns it.
public final class Leadership: Sendable {
    /// The key that represents the leadership.
    public var key: Blob { Blob(leader.key) }
    /// The lease that keeps the leadership.
    public let lease: Lease
    private let client: Client
    private let leader: LeaderKey

    init(_ client: Client, _ leader: LeaderKey, _ lease: Lease) {
        self.client = client
        self.leader = leader
        self.lease = lease
    }

    /// False once another client is the leader, or may be.
    public var isLeader: Bool { lease.isAlive }

    /// A transaction condition that holds only while this client is the leader.
    public var condition: Transaction.Condition { .createRevision(of: .key(key), .equal, leader.rev) }

    /// Changes the value that others see.
    public func proclaim(_ value: Blob, timeout: Duration? = nil) async throws(ClientError) {
        // Retrying is safe, because writing the same value twice is idempotent.
        var options = client.options(timeout)
        options.isSafe = true
        _ = try await client.elections.proclaim(ProclaimRequest(leader: leader, value: value.bytes), options)
    }

    /// Gives up the leadership.
    public func resign(timeout: Duration? = nil) async throws(ClientError) {
        try await lease.revoke(timeout: timeout)
    }
}

/// The leaders of an election, one after the other; see ``Client/leaders(of:)``.
public struct LeaderSequence: AsyncSequence, Sendable {
    let client: Client
    let election: Blob

    /// Receives the leaders of an election.
    public struct Iterator: AsyncIteratorProtocol {
        let client: Client
        let election: Blob
        var stream: MessageStream<LeaderRequest, LeaderResponse>?
        var last: KeyValuePair?
        var failures = 0

        /// Waits for the next leader, or for a new value from the current one.
        public mutating func next(isolation actor: isolated (any Actor)?) async throws(ClientError) -> KeyValuePair? {
            while true {
                do throws(ClientError) {
                    let open = stream ?? client.elections.observe(LeaderRequest(name: election.bytes))
                    stream = open
                    guard let response = try await open.next() else {
                        throw ClientError(code: .unavailable, message: "the stream of leaders ended")
                    }
                    failures = 0
                    let leader = response.kv.map { KeyValuePair($0) }
                    // A new stream may begin with a leader that was already reported.
                    guard let leader, leader != last else { continue }
                    last = leader
                    return leader
                } catch {
                    stream = nil
                    failures += 1
                    if Task.isCancelled { throw .cancelled }
                    if client.logsInAgain(after: error), failures <= RetryPolicy.authenticationsMax { continue }
                    let endpoints = client.configuration.endpoints.count
                    guard error != .closed,
                        RetryPolicy.isUnavailable(error.status) || error.code == .internal
                            || RetryPolicy.isLearnerRejection(error.status, endpoints: endpoints)
                    else { throw error }
                    let pause = RetryPolicy.backoff(beforeAttempt: failures + 1, endpoints: endpoints)
                    guard (try? await Task.sleep(for: pause)) != nil else { throw .cancelled }
                }
            }
        }
    }

    /// Returns an iterator that starts with the current leader.
    public func makeAsyncIterator() -> Iterator { Iterator(client: client, election: election) }
}
