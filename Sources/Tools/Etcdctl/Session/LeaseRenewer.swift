// Keeps one lease alive by renewing it three times per TTL, and reopens the stream if it breaks. It stops when the server reports that the
// lease is gone, or when the TTL has elapsed without a renewal.

import CoveyClient
import Linux
import Primitives
import Protobuf

actor LeaseRenewer {
    private let client: Client
    private let id: Int64
    private var stream: MessageStream<LeaseKeepAliveRequest, LeaseKeepAliveResponse>?
    /// When the next renewal is due; nil before the first.
    private var next: ContinuousClock.Instant?
    /// The client's estimate of when the lease expires.
    private var end: ContinuousClock.Instant?

    init(_ client: Client, id: Int64) {
        self.client = client
        self.id = id
    }

    /// Waits until the lease is due and renews it; nil when the lease has ended or the task is cancelled.
    func renewed() async -> LeaseKeepAliveResponse? {
        while !Task.isCancelled {
            if let next {
                // The loop's condition notices a cancellation.
                try? await Task.sleep(until: next, clock: .continuous)
            }
            do throws(ClientError) {
                guard let response = try await renew() else { continue }
                guard response.ttl > 0 else { return nil }
                let now = ContinuousClock.now
                end = now + .seconds(response.ttl)
                next = now + .seconds(response.ttl) / 3
                return response
            } catch {
                stream = nil
                if let end, ContinuousClock.now >= end { return nil }
                if error.code == .permissionDenied || error.isLeaseNotFound { return nil }
                next = .now + .milliseconds(500)
            }
        }
        return nil
    }

    private func renew() async throws(ClientError) -> LeaseKeepAliveResponse? {
        let open = stream ?? client.leases.keepAlive(CallOptions(requireLeader: true))
        stream = open
        try await open.send(LeaseKeepAliveRequest(id: id))
        let response = try await open.next()
        if response == nil { stream = nil }
        return response
    }
}
