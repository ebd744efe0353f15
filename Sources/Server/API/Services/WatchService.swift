// Watch streams. Passes requests to the `WatchHub`, and encodes its deliveries as messages. A stream whose client does not keep up rejects
// deliveries. When it is writable again, its watchers catch up from the store.

import GRPC
import Linux
import MVCC
import Primitives
import Protobuf
import Replica
import StateMachine
import Telemetry
import Transport

package final class WatchService: WatchSink {
    /// How many bytes may wait on any stream. Beyond that, its watchers are paused unless `mayOverflow` allows more.
    static let queueBytesMax = 4 << 20

    let member: Replica
    fileprivate let longReads: LongReads
    /// The open streams, indexed by their tag in the `WatchHub`. Tag 0 marks a closed stream there, so freed tags can be reused safely.
    private var streams: [WatchStream?] = [nil]
    private var freeTags: [UInt64] = []
    /// Delivery times are only sampled, because a member may deliver a million events per second.
    private var times = DurationSampler()

    /// The event bytes copied to streams for the current revision, in the current loop iteration.
    private var copied = (iteration: UInt64(0), revision: Int64(0), bytes: 0)
    fileprivate let backlogs = WatchBacklog.Total()

    init(member: Replica, longReads: LongReads) {
        self.member = member
        self.longReads = longReads
    }

    func register(in methods: MethodTable) {
        methods.add(stream: "/etcdserverpb.Watch/Watch") { [unowned self] caller, outlet in WatchStream(self, caller, outlet) }
    }

    package var streamCount: Int { streams.count - 1 - freeTags.count }

    func add(_ stream: WatchStream) -> UInt64 {
        guard let tag = freeTags.popLast() else {
            streams.append(stream)
            return UInt64(streams.count - 1)
        }
        streams[Int(tag)] = stream
        return tag
    }

    /// Whether there is budget left to copy `bytes` of events. Small events are cheaper to copy than to defer. Each revision has its own
    /// budget, because the applier's time slice already limits how many there are.
    func mayCopy(_ bytes: Int, revision: Int64) -> Bool {
        if bytes < 4 << 10 { return true }
        if copied.iteration != member.loop.iterations || copied.revision != revision { copied = (member.loop.iterations, revision, 0) }
        copied.bytes += bytes
        return copied.bytes <= 1 << 20
    }

    /// Whether a full stream, with `bytes` in its backlog, may keep more live events. A busy stream fills its queue in 35 ms,
    /// and reading the events again would cost several times as much as sending them.
    func mayOverflow(_ bytes: Int) -> Bool {
        bytes < member.settings.watchOverflowBytes / 4 && backlogs.bytes < member.settings.watchOverflowBytes
    }

    func remove(_ tag: UInt64) {
        invariant(streams[Int(tag)] != nil, "watch stream \(tag) was closed twice")
        streams[Int(tag)] = nil
        freeTags.append(tag)
    }

    /// Called when users, roles or authentication itself have changed, so that nobody receives events that they may no longer read.
    func checkPermissions() {
        guard member.state.auth.isEnabled else { return }
        for tag in streams.indices { streams[tag]?.checkPermissions() }
    }

    package func deliver(_ delivery: WatchDelivery) -> Bool {
        guard let stream = streams[Int(delivery.stream)] else { return true }
        guard let start = times.begin(), case .events(let block, _) = delivery.content else { return stream.deliver(delivery) }
        defer {
            let (seconds, weight) = times.end(start)
            let families = member.families?.debugging
            families?.serverWatchEventsSeconds.observe(seconds, weight: weight)
            families?.serverWatchSecondsPerEvent.observe(seconds / Double(max(1, block.count)), weight: weight)
        }
        return stream.deliver(delivery)
    }

    /// Times `body` without sampling. Only for infrequent operations.
    func measured<Result>(_ family: KeyPath<EtcdDebuggingMetrics, Histogram>, _ body: () -> Result) -> Result {
        let start = Linux.Clock.monotonic()
        defer { member.families?.debugging[keyPath: family].observe(nanoseconds: Linux.Clock.monotonic() - start) }
        return body()
    }
}

final class WatchStream: StreamHandler {
    private let service: WatchService
    private let member: Replica
    /// Logged in by the first watch, so that the stream stays authorized after its token expires.
    private var caller: Caller
    private let outlet: any StreamOutlet
    private var number: WatchHub.StreamNumber
    private var tag: UInt64 = 0
    private var queued = 0
    private var isOver = false
    /// While a backlog exists, all messages go through it to preserve their order.
    private var backlog: WatchBacklog?
    private let chunkBytes: Int
    private var progressTimer: TimerID?

    init(_ service: WatchService, _ caller: Caller, _ outlet: any StreamOutlet) {
        self.service = service
        member = service.member
        self.caller = caller
        self.outlet = outlet
        chunkBytes = outlet.chunkBytes
        number = 0
        tag = service.add(self)
        number = member.applier.hub.open(tag: tag)
        scheduleProgress()
    }

    // MARK: Requests

    func message(_ message: RawSpan) {
        guard !isOver else { return }
        guard backlog?.bytes ?? 0 < 16 * WatchService.queueBytesMax else {
            return end(GRPCStatus(.resourceExhausted, "covey: watch stream keeps sending requests without reading responses"))
        }
        let request: WatchRequest
        do { request = try WatchRequest(decoding: message) } catch {
            return end(EtcdError.undecodableRequest("\(error)"))
        }
        switch request.requestUnion {
        case .createRequest(let create): self.create(create)
        case .cancelRequest(let cancel):
            if member.applier.hub.cancel(cancel.watchId, on: number) {
                respond {
                    $0.watchId = cancel.watchId; $0.canceled = true
                }
            }
        case .progressRequest: member.applier.hub.progressRequest(number, member.state.kv, service)
        case nil: break
        }
    }

    private func create(_ create: WatchCreateRequest) {
        let key = create.key.isEmpty ? [0] : create.key
        do throws(GRPCStatus) {
            try authorise(key: key, rangeEnd: create.rangeEnd)
        } catch { return refuse("\(error)") }
        do throws(WatchError) {
            let id = try member.applier.hub.create(WatcherRequest(create), on: number, member.state.kv)
            respond {
                $0.watchId = id; $0.created = true
            }
            if member.applier.hub.hasLagging { member.loop.iterateAgain() }
        } catch {
            switch error {
            case .duplicateID: refuse(WatchCancelReason.duplicateID)
            case .emptyRange: refuse(WatchCancelReason.emptyRange)
            case .negativeStart: refuse(WatchCancelReason.compacted)
            }
        }
    }

    private func authorise(key: Bytes, rangeEnd: Bytes) throws(GRPCStatus) {
        let auth = member.state.auth
        guard auth.isEnabled, !caller.isInternal else { return }
        caller = try member.state.loggingIn(caller)
        try auth.check(try member.state.identify(caller), .read, key: key, rangeEnd: rangeEnd)
    }

    func checkPermissions() {
        guard !isOver else { return }
        for watch in member.applier.hub.ranges(number) {
            do throws(GRPCStatus) { try authorise(key: watch.key, rangeEnd: watch.end) } catch {
                _ = member.applier.hub.cancel(watch.id, on: number)
                respond {
                    $0.watchId = watch.id
                    $0.canceled = true
                    $0.cancelReason = "\(error)"
                }
            }
        }
    }

    private func refuse(_ reason: String) {
        respond {
            $0.watchId = -1
            $0.created = true
            $0.canceled = true
            $0.cancelReason = reason
        }
    }

    private func respond(_ fill: (inout WatchResponse) -> Void) {
        var response = WatchResponse()
        response.header = member.state.responseHeader
        fill(&response)
        send(response)
    }

    private func send(_ response: WatchResponse) {
        if let backlog { return backlog.add(response.encoded(), .none) }
        queued = service.measured(\.serverWatchControlSeconds) { outlet.send { response.append(to: &$0) } ?? 0 }
    }

    // MARK: Deliveries

    func deliver(_ delivery: WatchDelivery) -> Bool {
        guard !isOver else { return true }
        if backlog != nil || queued >= WatchService.queueBytesMax { queued = outlet.queuedBytes }
        let isDirect = backlog == nil && queued < WatchService.queueBytesMax
        guard isDirect || backlogAccepts(delivery) else {
            outlet.notifyWritable()
            return false
        }
        switch delivery.content {
        case .progress where !isDirect: postpone(delivery, .none)
        case .progress: send(delivery, [], 0..<0, isFragment: false)
        case .compacted(let revision):
            var response = WatchResponse()
            response.header = member.state.responseHeaderWithoutRevision
            response.watchId = delivery.watchID
            response.canceled = true
            response.compactRevision = revision
            send(response)
        case .stored(let events): postpone(delivery, .stored(events))
        case .events(let block, let cuts):
            let bytes = block.bytes
            let mayCopy =
                bytes.count <= chunkBytes && queued < WatchService.queueBytesMax
                && service.mayCopy(bytes.count, revision: delivery.revision)
            guard isDirect, mayCopy else {
                postpone(delivery, .encoded(block, ends: cuts + [bytes.count]))
                // Send more than was added. A backlog's time slices are shorter than the applier's, so they alone might never drain it.
                if mayCopy { backlog?.sendEncoded(bytes: 2 * bytes.count) }
                break
            }
            var start = 0
            for cut in cuts {
                send(delivery, bytes, start..<cut, isFragment: true)
                start = cut
            }
            send(delivery, bytes, start..<bytes.count, isFragment: false)
        }
        return true
    }

    /// Sends one message of events. The events are encoded once for all watchers; only the header and watch ID are added here.
    private func send(_ delivery: WatchDelivery, _ events: Bytes, _ part: Range<Int>, isFragment: Bool) {
        let (revision, id) = (delivery.revision, delivery.watchID)
        queued =
            outlet.send { output in
                appendHead(revision, id, isFragment: isFragment, to: &output)
                output.append(events.rawSpan.extracting(part))
            } ?? 0
    }

    private func appendHead(_ revision: Int64, _ watchID: Int64, isFragment: Bool, to output: inout Bytes) {
        member.state.appendHeader(revision: revision, to: &output)
        if watchID != 0 { output.appendWire(2, watchID) }
        if isFragment { WatchStream.markFragment(&output) }
    }

    static func markFragment(_ output: inout Bytes) { output.appendWire(7, UInt64(1)) }

    private func backlogAccepts(_ delivery: WatchDelivery) -> Bool {
        if case .events(let block, _) = delivery.content, backlog?.endsWith(block) == true { return true }
        let bytes = backlog?.bytes ?? 0
        return queued + bytes < WatchService.queueBytesMax || !delivery.isHistory && service.mayOverflow(bytes)
    }

    private func postpone(_ delivery: WatchDelivery, _ events: WatchBacklog.Events) {
        if backlog == nil {
            backlog = WatchBacklog(service.longReads, outlet, service.backlogs) { [weak self] failure in
                guard let self else { return }
                backlog = nil
                if let failure { return end(failure) }
                queued = outlet.queuedBytes
                // Watchers may have been paused in the meantime, and need to resume.
                outlet.notifyWritable()
            }
        }
        var head = Bytes()
        appendHead(delivery.revision, delivery.watchID, isFragment: false, to: &head)
        backlog?.add(head, events)
    }

    func writable() {
        guard !isOver else { return }
        if let backlog { return backlog.resume() }
        queued = 0
        if member.applier.hub.isBlocked(number) {
            member.applier.hub.resume(number)
            member.loop.iterateAgain()
        }
    }

    // MARK: Progress and the end

    private func scheduleProgress() {
        let interval = member.settings.progressInterval
        let delay = interval + member.loop.randomNumber() % (interval / 10 + 1)
        progressTimer = member.loop.schedule(after: delay) { [weak self] in
            guard let self, !isOver else { return }
            service.measured(\.serverWatchProgressSeconds) {
                member.applier.hub.progressTick(number, member.state.kv, service)
            }
            scheduleProgress()
        }
    }

    /// The client has closed its sending side. Events continue to be delivered.
    func halfClosed() {}

    func cancelled() {
        guard !isOver else { return }
        isOver = true
        backlog.take()?.cancel()
        if let progressTimer { member.loop.cancel(progressTimer) }
        member.applier.hub.close(number)
        service.remove(tag)
    }

    private func end(_ status: GRPCStatus) {
        cancelled()
        outlet.finish(status)
    }
}
