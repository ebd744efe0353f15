// The endpoints of a client and its open calls. The loop's thread owns it.
//
// Calls are balanced round robin across the connected endpoints, preferring those whose health service reports SERVING. If none is
// connected, a call waits until its deadline or, without a deadline, for `connectionWait`.

import GRPC
import Linux
import Primitives
import TLS
import Transport

package final class ConnectionPool {
    /// When more calls than this wait for a connection, further ones are refused.
    static let waitingMax = 65536
    /// The granularity of deadline checks, in nanoseconds.
    private static let sweepInterval: UInt64 = 5_000_000

    package let loop: EventLoop
    let dialler: GRPCDialler
    let configuration: ClientConfiguration
    /// The TLS context. It is created on first use, because OpenSSL is slow to start, or immediately if certificate files are configured.
    private var tlsContext: TLSContext?
    var random: SeededRandom

    private var links: [EndpointConnection] = []
    /// Endpoints that calls were pinned to and that are not in the client's list.
    private var pinnedLinks: [EndpointConnection] = []
    private var linkCount = 0
    private var next = 0
    private var calls: [UInt64: PendingCall] = [:]
    private var waiting: [UInt64] = []
    private var sweepAt = UInt64.max
    private var isClosed = false

    package init(loop: EventLoop, _ configuration: ClientConfiguration, tls: TLSContext?) {
        self.loop = loop
        self.configuration = configuration
        tlsContext = tls
        dialler = GRPCDialler(loop: loop)
        var system = SystemRandomNumberGenerator()
        random = SeededRandom(seed: configuration.seed ?? system.next())
        setEndpoints(configuration.endpoints)
    }

    package var endpointCount: Int { links.count }

    var checksHealth: Bool { configuration.checksHealth && links.count > 1 }

    func tls() throws(TLSError) -> TLSContext {
        if let tlsContext { return tlsContext }
        let made = try TLSContext(configuration.forTLS)
        tlsContext = made
        return made
    }

    // MARK: Endpoints

    /// Replaces the endpoints. Unchanged endpoints keep their connections; calls on removed ones fail as if the connection were lost.
    package func setEndpoints(_ endpoints: [String]) {
        let old = links
        links = endpoints.map { text in old.first { $0.endpoint.text == text } ?? makeLink(text) }
        for link in old where !links.contains(where: { $0 === link }) {
            link.close(GRPCStatus(.unavailable, "the endpoint \(link.endpoint.text) is no longer used"))
        }
        next = links.isEmpty ? 0 : Int.random(in: 0..<links.count, using: &random)
        if !calls.isEmpty { for link in links { link.connectIfIdle() } }
    }

    private func makeLink(_ text: String) -> EndpointConnection {
        linkCount += 1
        return EndpointConnection(index: linkCount, Endpoint(text), pool: self)
    }

    private func link(for endpoint: String) -> EndpointConnection {
        if let known = links.first(where: { $0.endpoint.text == endpoint }) { return known }
        if let known = pinnedLinks.first(where: { $0.endpoint.text == endpoint }) { return known }
        let link = makeLink(endpoint)
        pinnedLinks.append(link)
        return link
    }

    func linkIsReady() {
        let ids = waiting
        waiting = []
        for id in ids { if let call = calls[id] { dispatch(call) } }
    }

    // MARK: Calls

    package func submit(_ id: UInt64, _ request: CallRequest, _ sink: any CallResponseSink) {
        let call = PendingCall(id: id, request, sink: sink, pool: self)
        calls[id] = call
        guard waiting.count < Self.waitingMax else {
            return call.end(GRPCStatus(.resourceExhausted, "too many calls are waiting for a connection"), detail: lastError)
        }
        noteDeadline(request.deadline.nanoseconds)
        dispatch(call)
    }

    package func call(_ id: UInt64) -> PendingCall? { calls[id] }

    package func cancel(_ id: UInt64) { calls[id]?.end(EtcdError.contextCanceled, detail: "") }

    func forget(_ call: PendingCall) { calls[call.id] = nil }

    private func dispatch(_ call: PendingCall) {
        if let endpoint = call.request.endpoint {
            let link = link(for: endpoint)
            link.connectIfIdle()
            if let connection = link.usable, call.start(on: connection, of: link) { return }
        } else {
            for link in links { link.connectIfIdle() }
            // The only way to know whether a connection accepts another call is to try. Each link is tried at most once.
            for _ in links.indices {
                guard let link = pick(call.request.avoiding), let connection = link.usable else { break }
                if call.start(on: connection, of: link) { return }
            }
        }
        waiting.append(call.id)
        if call.request.deadline.isNever {
            noteDeadline(call.submitted &+ configuration.connectionWait.nanoseconds)
        }
    }

    /// Picks a connected endpoint, round robin. Prefers those that are serving, and then those other than `avoiding`.
    private func pick(_ avoiding: Int?) -> EndpointConnection? {
        var best: (link: EndpointConnection, rank: Int, at: Int)?
        for step in 0..<links.count {
            let at = (next + step) % links.count
            let link = links[at]
            guard link.usable != nil else { continue }
            let rank = (link.isServing ? 2 : 0) + (link.index == avoiding ? 0 : 1)
            if rank > best?.rank ?? -1 { best = (link, rank, at) }
        }
        if let best { next = (best.at + 1) % links.count }
        return best?.link
    }

    /// The last connection error of the call's pinned endpoint, or else of an endpoint that is not connected.
    private func lastError(for call: PendingCall) -> String {
        if let endpoint = call.request.endpoint { return link(for: endpoint).lastError }
        return lastError
    }

    var lastError: String { links.first { !$0.lastError.isEmpty && $0.usable == nil }?.lastError ?? "" }

    // MARK: Time

    private func noteDeadline(_ deadline: UInt64) {
        guard deadline < sweepAt else { return }
        sweepAt = deadline
        let now = Clock.monotonic()
        loop.schedule(after: max(deadline > now ? deadline - now : 0, Self.sweepInterval)) { [weak self] in
            self?.sweep(deadline)
        }
    }

    /// Fails the calls whose deadline has passed. Deadlines are rarely reached, so there is only one timer, for the earliest.
    private func sweep(_ deadline: UInt64) {
        guard deadline == sweepAt else { return }
        sweepAt = .max
        let now = Clock.monotonic()
        var earliest = UInt64.max
        for call in Array(calls.values) {
            if call.request.deadline.nanoseconds <= now {
                call.end(EtcdError.contextDeadlineExceeded, detail: call.isWaiting ? lastError(for: call) : "")
                continue
            }
            earliest = min(earliest, call.request.deadline.nanoseconds)
            guard call.isWaiting && call.request.deadline.isNever else { continue }
            let timeout = call.submitted &+ configuration.connectionWait.nanoseconds
            if timeout <= now {
                let reason = lastError(for: call)
                call.end(GRPCStatus(.unavailable, reason.isEmpty ? ConnectionErrorText.stillConnecting : reason), detail: "")
            } else {
                earliest = min(earliest, timeout)
            }
        }
        waiting.removeAll { calls[$0] == nil }
        noteDeadline(earliest)
    }

    // MARK: Closing

    package func close() {
        guard !isClosed else { return }
        isClosed = true
        for call in Array(calls.values) { call.end(ClientError.closed.status, detail: "") }
        for link in links + pinnedLinks { link.close(ClientError.closed.status) }
        dialler.closeAll(ClientError.closed.status)
    }
}
