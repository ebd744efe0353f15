// Keeps one lease alive by renewing it three times per TTL, and tries again after a failure. It stops when the server reports that the
// lease is gone, or when the TTL has elapsed without a renewal.

import CoveyClient
import Linux
import Primitives
import Protobuf

actor LeaseRenewer {
    private static let retryDelay = Duration.milliseconds(500)

    private let client: Client
    private let id: Int64
    /// When the next renewal is due; nil before the first.
    private var next: ContinuousClock.Instant?
    /// The earliest moment at which the lease can expire; nil while its TTL is unknown.
    private var end: ContinuousClock.Instant?
    /// Leaves time for more attempts before the lease expires.
    private var timeout = Duration.seconds(5)

    /// Why renewing has stopped before it ever succeeded.
    private(set) var initialFailure: ClientError?

    /// `ttl`: of a lease that has just been granted.
    init(_ client: Client, id: Int64, ttl: Int64? = nil) {
        self.client = client
        self.id = id
        guard let ttl else { return }
        end = .now + .seconds(ttl)
        timeout = .seconds(ttl) / 3
    }

    /// Waits until the lease is due and renews it; nil when the lease has ended or the task is cancelled.
    func renewed() async -> LeaseKeepAliveResponse? {
        let began = ContinuousClock.now
        while !Task.isCancelled {
            if let next {
                // The loop's condition notices a cancellation.
                try? await Task.sleep(until: next, clock: .continuous)
            }
            let sent = ContinuousClock.now
            // Even if this process was suspended for the whole TTL, the lease may have been extended by an election.
            let left = end.map { max(sent.duration(to: $0), Self.retryDelay) } ?? timeout
            do throws(ClientError) {
                let response = try await client.keepAliveOnce(id, CallOptions(deadline: .after(min(timeout, left)), requireLeader: true))
                guard response.ttl > 0 else { return nil }
                timeout = .seconds(response.ttl) / 3
                end = sent + .seconds(response.ttl)
                next = sent + timeout
                return response
            } catch {
                if end == nil, !error.isLeaseNotFound, ContinuousClock.now >= began + timeout {
                    initialFailure = error
                    return nil
                }
                if let end, ContinuousClock.now >= end { return nil }
                if error.code == .permissionDenied || error.isLeaseNotFound { return nil }
                next = sent + Self.retryDelay
            }
        }
        return nil
    }
}
