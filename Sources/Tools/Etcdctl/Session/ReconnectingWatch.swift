// A watch that survives lost connections and expired tokens: its stream is opened again after the last revision that was seen.

import CoveyClient
import GRPC
import Linux
import Primitives
import Protobuf

actor ReconnectingWatch {
    private let client: Client
    private var request: WatchCreateRequest
    private var stream: MessageStream<WatchRequest, WatchResponse>?
    private var isOver = false
    private var failures = 0
    /// How many tokens were refused since the watch was last created.
    private var authentications = 0
    private let endsWithoutLeader: Bool
    /// The first event, if it arrived during `begin`.
    private var early: WatchResponse?
    /// Called once each time the connection is lost.
    private let lost: @Sendable (ClientError) -> Void

    /// `endsWithoutLeader`: as `etcdctl watch` does. Otherwise the watch moves to another member, or waits for the election.
    init(
        _ client: Client, _ request: WatchCreateRequest, endsWithoutLeader: Bool = false,
        lost: @escaping @Sendable (ClientError) -> Void = { _ in }
    ) {
        self.endsWithoutLeader = endsWithoutLeader
        self.client = client
        self.request = request
        self.lost = lost
    }

    /// Returns when the server has confirmed or refused the watch.
    func begin() async { early = await receive(untilCreated: true) }

    /// The next response with events, progress or a cancellation. Nil after the watch has ended, or if the task is cancelled.
    func next() async -> WatchResponse? {
        if let response = early {
            early = nil
            return response
        }
        return await receive(untilCreated: false)
    }

    private func receive(untilCreated: Bool) async -> WatchResponse? {
        while !isOver && !Task.isCancelled {
            do throws(ClientError) {
                let open = try await opened()
                guard let response = try await open.next() else {
                    stream = nil
                    continue
                }
                failures = 0
                if response.canceled || response.compactRevision != 0 {
                    if triesNewToken(after: open.noting(ClientError(GRPCStatus(watchRefusal: response.cancelReason)))) { continue }
                    isOver = true
                    return response.created ? refused(response.cancelReason) : response
                }
                authentications = 0
                note(response)
                // The confirmation itself is not reported.
                if !response.created { return response }
                if untilCreated { return nil }
            } catch {
                stream = nil
                if triesNewToken(after: error) { continue }
                if isFinal(error) {
                    isOver = true
                    return refused("\(error)")
                }
                if failures == 0 { lost(error) }
                failures += 1
                // The loop's condition notices a cancellation.
                try? await Task.sleep(for: .milliseconds(min(1000, 25 << min(failures, 6))))
            }
        }
        return nil
    }

    /// Synthesizes the response for a refused watch, which contains only the reason.
    private func refused(_ reason: String) -> WatchResponse {
        var response = WatchResponse()
        response.canceled = true
        response.cancelReason = reason
        return response
    }

    /// Requests a progress notification, which is delivered through `next`.
    func requestProgress() async throws(ClientError) {
        try await opened().send(WatchRequest(requestUnion: .progressRequest(WatchProgressRequest())))
    }

    private func triesNewToken(after error: ClientError) -> Bool {
        guard client.logsInAgain(after: error), authentications < RetryPolicy.authenticationsMax else { return false }
        authentications += 1
        stream = nil
        return true
    }

    private func isFinal(_ error: ClientError) -> Bool {
        if error.is(EtcdError.noLeader) { return endsWithoutLeader }
        return error.code == .permissionDenied || error.code == .invalidArgument || error.code == .unauthenticated
    }

    private func opened() async throws(ClientError) -> MessageStream<WatchRequest, WatchResponse> {
        if let stream { return stream }
        let new = client.watches.open(CallOptions(requireLeader: true))
        stream = new
        try await new.send(WatchRequest(requestUnion: .createRequest(request)))
        return new
    }

    private func note(_ response: WatchResponse) {
        if let last = response.events.last?.kv?.modRevision {
            request.startRevision = last + 1
        } else if let revision = response.header?.revision, revision > 0, request.startRevision <= revision, !isBehind(response) {
            request.startRevision = revision + 1
        }
    }

    /// Whether older events may still follow this response. A creation response carries the store's current revision, even if the watch
    /// starts at an earlier one.
    private func isBehind(_ response: WatchResponse) -> Bool { response.created && request.startRevision > 0 }
}
