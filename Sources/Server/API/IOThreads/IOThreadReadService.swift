// Serves small ranges on an I/O thread, from the view that the main thread publishes (`IOThreadReadView`). It only handles successes:
// large, unusual, invalid or unauthorized requests go to the main thread, which has all the rules and their errors.
//
// In a cluster, linearizable reads wait here. At the end of a loop iteration, one request to the main thread covers all reads that have
// arrived. When it completes, the member has applied everything that was acknowledged before them.

import GRPC
import Linux
import MVCC
import Primitives
import Protobuf
import Replica
import StateMachine
import Telemetry
import Transport

final class IOThreadReadService: IOThreadRequestHandler {
    private typealias WaitingRead = (context: CallContext, message: Range<Int>)
    private enum Outcome { case responded, needsLeader, forward }

    private static let messageBytesMax = 2 << 10
    private static let waitingMax = 4_096

    let method = "/etcdserverpb.KV/Range"

    // Unowned: it owns this service.
    private unowned let loop: IOLoop
    private let server: HTTPServer
    private let member: MainThreadChannel
    private let publishedView: IOThreadReadView
    private let permissionCache: ReadPermissionCache
    private let header: ResponseHeaderEncoder
    private let versions = ClientVersionCounter()
    private let durations: Histogram?
    private var times: DurationSampler
    /// The open store view, and the sequence number of the published state it belongs to. Kept until the end of the loop iteration.
    private var view: (number: UInt64, view: any StoreView)?
    private var pairs = KeyValueReadBatch()
    /// The linearizable reads that arrived in this loop iteration, and their messages. `waitingCount` includes earlier iterations.
    private var waiting: (reads: [WaitingRead], bytes: Bytes) = ([], [])
    private var waitingCount = 0

    /// Called on the main thread.
    init(_ replica: Replica, _ tether: UnsafeWeakBox<Replica>, times: DurationSampler, _ loop: IOLoop) {
        self.loop = loop
        server = loop.server
        member = MainThreadChannel(tether, on: replica.loop.mailbox, from: loop.server.loop)
        publishedView = replica.views.add()
        permissionCache = ReadPermissionCache(member)
        header = replica.state.header
        durations = replica.families?.server.rangeDurationSeconds("true")
        self.times = times
        replica.loop.iterateAgain()
    }

    func tryServe(_ context: CallContext, _ message: RawSpan) -> Bool {
        server.loop.assertOwner()
        guard message.byteCount <= Self.messageBytesMax else { return false }
        let outcome = respond(context, message, isConfirmed: false)
        guard outcome == .needsLeader, waitingCount < Self.waitingMax else { return outcome == .responded }
        waiting.reads.append((context, waiting.bytes.count..<waiting.bytes.count + message.byteCount))
        waiting.bytes.append(message)
        waitingCount += 1
        return true
    }

    func endIteration() {
        if view != nil {
            view = nil
            let counts = versions.counts
            publishedView.servedReads.withLock { $0 = counts }
        }
        if waiting.reads.isEmpty { return }
        let (reads, bytes) = waiting
        waiting = ([], [])
        member.request { (replica, response: @escaping (GRPCStatus?) -> Void) in
            // Respond after the iteration, when the main thread has published a view with the newly applied entries.
            replica.reads.linearizable { [loop = replica.loop] failure in loop.afterIteration { response(failure) } }
        } then: { [unowned self] failure in
            invariant(reads.count <= waitingCount, "reads were confirmed twice")
            waitingCount -= reads.count
            for (context, message) in reads where server.isOpen(context.call) {
                if let failure { server.finish(context.call, failure) } else { confirmed(context, bytes.rawSpan.extracting(message)) }
            }
        }
    }

    private func confirmed(_ context: CallContext, _ message: RawSpan) {
        if respond(context, message, isConfirmed: true) == .responded { return }
        // Mark the read as serializable, so that the main thread skips a second ReadIndex. For a repeated field, the last value wins.
        let settled = Bytes(message) + RangeRequest(serializable: true).encoded()
        loop.forward(context, settled.rawSpan)
    }

    private func respond(_ context: CallContext, _ message: RawSpan, isConfirmed: Bool) -> Outcome {
        // Forward an invalid request to the main thread, which returns the error.
        guard let request = try? RangeRequestView(decoding: message), (try? RequestChecks.range(request)) != nil else {
            return .forward
        }
        var options = RangeOptions(request)
        if options.visitsAll { return .forward }
        let start = times.begin()
        var (result, revision, term): (RangeResult?, Int64, Term) = (nil, 0, 0)
        let outcome: Outcome = publishedView.state.withLock { shown in
            guard let shown, shown.facts.hasLeader else { return .forward }
            if let permissions = shown.facts.permissions,
                permissionCache.keys(of: Caller(context), permissions)?.contains(key: request.key, rangeEnd: request.rangeEnd) != true
            {
                return .forward
            }
            guard isConfirmed || request.serializable || shown.facts.canReadLocally else { return .needsLeader }
            if view?.number != shown.number {
                guard let opened = shown.store.viewUnlessGrowing() else { return .forward }
                view = (shown.number, opened)
            }
            options.omitLeases(if: shown.facts.omitsLeasesFromKeysOnly)
            result = shown.keys.find(request.key, request.rangeEnd, options, into: &pairs)
            (revision, term) = (shown.keys.revision, shown.facts.term)
            return .responded
        }
        guard outcome == .responded else { return outcome }
        guard let result, let view = view?.view else { return .forward }
        versions.unary(context, hasMetadata: !context.hasNoMetadata)
        server.reply(context.call) { output in
            header.append(revision: revision, term: term, to: &output)
            pairs.read(view, into: &output)
            result.appendCounts(to: &output)
        }
        if let start {
            let (seconds, weight) = times.end(start)
            durations?.observe(seconds, weight: weight)
        }
        return .responded
    }
}
