// Keeps one lease alive by renewing it three times during its time to live. A stream that breaks is opened again. It ends when the
// server says that the lease is gone, or when so much time has passed that it must be.

import CoveyClient
import Linux
import Primitives
import Protobuf

actor LeaseKeeper {
    private let client: Client
    private let id: Int64
    private var stream: RawStream<LeaseKeepAliveRequest, LeaseKeepAliveResponse>?
    /// When the next renewal is due; nil before the first.
    private var next: ContinuousClock.Instant?
    /// When the lease ends, as far as this side knows.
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
                guard let answer = try await renew() else { continue }
                guard answer.ttl > 0 else { return nil }
                let now = ContinuousClock.now
                end = now + .seconds(answer.ttl)
                next = now + .seconds(answer.ttl) / 3
                return answer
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
        let answer = try await open.next()
        if answer == nil { stream = nil }
        return answer
    }
}
