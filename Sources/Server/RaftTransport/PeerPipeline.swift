// Sends messages as single POSTs while a member has no stream open with us, because it has just started or does not know us yet.

import HTTP1
import Linux
import Primitives
import Raft
import RaftWire
import Transport

final class PeerPipeline {
    static let queueMax = 64
    static let concurrencyMax = 4
    static let timeout: UInt64 = 10_000_000_000

    /// Unowned: the peer holds this object, and stops it before the transport releases the peer. No callback uses the peer after that.
    private unowned let peer: Peer
    private var queue = Deque<Message>()
    private var posts: [ObjectIdentifier: PostRequest] = [:]
    private var isStopped = false

    init(_ peer: Peer) { self.peer = peer }

    var queuedBytes: Int { (0..<queue.count).reduce(0) { $0 + queue[$1].entries.reduce(0) { $0 + $1.weight } } }

    /// Queues a message. Returns false if it was dropped, because the queue is full or the pipeline has stopped.
    func send(_ message: Message) -> Bool {
        guard !isStopped, queue.count < PeerPipeline.queueMax else { return false }
        queue.append(message)
        work()
        return true
    }

    private func work() {
        while posts.count < PeerPipeline.concurrencyMax, !queue.isEmpty, let origin = peer.urls.current {
            let post = PostRequest(self, origin)
            posts[ObjectIdentifier(post)] = post
            let bytes = post.start(queue.removeFirst(), peer.transport)
            peer.counters?.sentBytes.increment(by: bytes)
        }
    }

    fileprivate func finished(_ post: PostRequest, _ problem: String?, removed: Bool = false) {
        guard posts.removeValue(forKey: ObjectIdentifier(post)) != nil, !isStopped else { return }
        if removed { return peer.transport.removedByOthers(peer.id, problem ?? "") }
        if let problem {
            peer.urls.failed(post.origin)
            // The other queued messages would fail as well, and would be outdated when the member comes back.
            while !queue.isEmpty { queue.removeFirst() }
            peer.pipelineFailed(problem)
        } else {
            peer.pipelineWorked()
        }
        work()
    }

    func stop() {
        isStopped = true
        for post in posts.values { post.cancel() }
        posts = [:]
        queue = Deque()
    }

    fileprivate final class PostRequest: HTTP1ResponseHandler {
        private weak var pipeline: PeerPipeline?
        let origin: HTTPOrigin
        private var call: HTTP1ClientCall?
        /// Whether the message is another member's, so that a refusal is not about this one.
        private var isRelayed = false
        private var status = 0
        private var text: Bytes = []

        init(_ pipeline: PeerPipeline, _ origin: HTTPOrigin) {
            self.pipeline = pipeline
            self.origin = origin
        }

        func start(_ message: Message, _ transport: PeerTransport) -> Int {
            var body: Bytes = []
            body.reserveCapacity(RaftMessageCodec.size(message))
            RaftMessageCodec.append(message, to: &body)
            var fields = transport.headers.outgoing
            fields.append("Content-Type", "application/protobuf")
            var request = HTTP1ClientRequest("POST", "/raft", fields: fields, body: .bytes(body))
            request.timeout = PeerPipeline.timeout
            // A request on a pooled connection may be retried. Raft would apply a proposal twice, and etcd mixes up repeated reads.
            request.usesPool = message.kind != .propose && message.kind != .readIndex
            isRelayed = message.from != transport.identity.member
            call = transport.client.send(request, to: origin, self)
            return body.count
        }

        func cancel() { call?.cancel() }
        func head(_ head: HTTPResponseHead) { status = head.status }
        func body(_ bytes: RawSpan) { if text.count < 4096 { text.append(bytes) } }

        func ended() {
            let line = String(decoding: text.prefix { $0 != 0x0a }, as: UTF8.self)
            pipeline?.finished(self, status == 204 ? nil : "POST /raft: \(status) \(line)", removed: status == 403 && !isRelayed)
        }

        func failed(_ error: HTTPClientError) { pipeline?.finished(self, "POST /raft: \(error)") }
    }
}
