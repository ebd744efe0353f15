// Keeps track of all watchers: which changes each wants, and up to which revision it has been notified.
//
//               create (start <= current)            caught up
//     (new) ----------------------------> lagging -------------> synced
//       |          create (start 0 or later)            sink full  |  ^
//       +--------------------------------------------------------> |  |
//                     resume                                       v  |
//     lagging <---------------------- parked <---------------------+  | (nothing missed)
//
// - synced: has everything up to the current revision; gets a change when it is made (`notify`), found by key.
// - lagging: reads its way up from the store, in slices (`catchUp`), many watchers in one pass.
// - parked: its stream's buffer is full; waits for `resume`, then lags.
//
// Guarantees to each watcher: every change in its range from its start revision on, exactly once and in revision order; all events of a
// revision in one delivery; or one cancellation, if compaction removed what it needs. Everything before revision `next` was delivered, and
// `next` advances only when the sink accepts a delivery. So nothing is lost, repeated or reordered, however often a stream is full.
//
// The owner calls `notify` after each transaction, `continueNotifying` while `isNotifying`, and `catchUp` until it returns true. The hub
// has no clock: the owner calls `progressTick` when a stream's interval has passed.

import Primitives
import Protobuf

package enum WatchError: Error, Equatable, Sendable {
    case duplicateID
    case emptyRange
    /// The start revision is negative.
    case negativeStart
}

package struct WatcherRequest: Sendable {
    /// The first key to watch. An empty key means the smallest possible key.
    package var key: [UInt8] = []
    /// The end of the range, as in a range request.
    package var end: [UInt8] = []
    /// The first revision to deliver; 0 to start with the next change.
    package var startRevision: Int64 = 0
    /// The watch ID chosen by the client; 0 to assign one automatically.
    package var watchID: Int64 = 0
    package var previousPairs = false
    package var fragments = false
    package var progress = false
    package var dropsPuts = false
    package var dropsDeletes = false

    package init() {}

    package init(_ create: WatchCreateRequest) {
        key = create.key
        end = create.rangeEnd
        startRevision = create.startRevision
        watchID = create.watchId
        previousPairs = create.prevKv
        fragments = create.fragment
        progress = create.progressNotify
        dropsPuts = create.filters.contains(.noput)
        dropsDeletes = create.filters.contains(.nodelete)
    }
}

package final class WatchHub {
    /// Identifies a watch stream within the hub. `open` returns it.
    package typealias StreamNumber = Int32
    typealias Number = WatcherIndex.Number

    enum WatcherState: UInt8 { case free, synced, lagging, parked }

    struct WatcherOptions: OptionSet {
        let rawValue: UInt8
        static let previousPairs = WatcherOptions(rawValue: 1)
        static let fragments = WatcherOptions(rawValue: 2)
        static let progress = WatcherOptions(rawValue: 4)
        static let dropsPuts = WatcherOptions(rawValue: 8)
        static let dropsDeletes = WatcherOptions(rawValue: 16)
        /// The watcher has received events since the last progress tick.
        static let hadEvents = WatcherOptions(rawValue: 32)
    }

    struct Watcher {
        var state = WatcherState.free
        var options: WatcherOptions = []
        var stream: StreamNumber = -1
        var id: Int64 = 0
        /// The start revision of the request; 0 when it had none.
        var start: Int64 = 0
        /// Everything before this revision was delivered. For a synced watcher, later changes are delivered as they happen.
        var next: Int64 = 0
        /// For a synced watcher, its position in the `WatcherIndex`. For a lagging one, `place` is the ticket of its entry in
        /// `laggingQueue`.
        var group: Int32 = -1
        var place: Int32 = -1
        var key: [UInt8] = []
        var end: [UInt8] = []
    }

    struct Stream {
        var tag: UInt64 = 0
        var isOpen = false
        var isBlocked = false
        var nextID: Int64 = 0
        var unsynced = 0
        var watchers: [Int64: Number] = [:]
    }

    /// The size above which a WatchResponse is split into fragments, if the watcher has enabled `fragment`.
    package var messageBytesMax = 1_572_864 + 524_288
    /// How many bytes the header and ids add to the events of a message.
    package var envelopeBytes = 40
    /// The work done in one step, as an estimated cost in bytes (see `weight`): about a millisecond. The events of a revision that costs
    /// more are not encoded at once, but streamed from the store.
    package var sliceWeight = 1 << 20
    /// Plants the defect of etcd issue 20221. Only the simulator sets this, to prove that it finds the defect.
    package var plantsProgressBelowStart = false

    /// The cost of visiting a stored change, in copied bytes. Finding the change costs as much as copying a few hundred bytes.
    static func weight(_ storedBytes: Int) -> Int { 256 + storedBytes / 2 }

    var watchers: [Watcher] = []
    private var freeWatchers: [Number] = []
    var streams: [Stream] = []
    private var freeStreams: [StreamNumber] = []

    var synced: WatcherIndex
    /// The queue of lagging watchers. Entries are removed lazily: one whose ticket differs from the watcher's `place` is skipped.
    private var laggingQueue = PagedList<(watcher: Number, ticket: Int32)>()
    private var lastTicket: Int32 = 0
    private(set) var laggingCount = 0
    /// The watchers in the current catch-up pass, indexed by key, and their positions in that index. Empty between passes.
    var passIndex: WatcherIndex
    var passPlaces: [Number: Int32] = [:]

    /// The scan of a large revision that some lagging watchers have reached.
    var catchUpScan: CatchUpScan?
    /// Where the next catch-up pass starts.
    var startsAtRandom = false
    var random: SeededRandom
    /// The notifications of the last transaction that are still pending.
    var pendingNotifications: PendingNotifications?
    let seed: UInt64

    // Scratch buffers, reused between calls to avoid allocations.
    var matched: [Number] = []
    var hits: [WatchEventBatch.Hit] = []

    /// `seed` randomizes the hash tables, so that clients cannot choose keys that collide.
    package init(seed: UInt64) {
        self.seed = seed
        random = SeededRandom(seed: seed)
        synced = WatcherIndex(seed: seed)
        passIndex = WatcherIndex(seed: seed &+ 1)
    }

    /// The number of events delivered to watchers since the start, for metrics.
    package private(set) var eventsDelivered: UInt64 = 0

    package var watcherCount: Int { watchers.count - freeWatchers.count }
    /// The number of watchers that have not received everything yet.
    package var slowWatcherCount: Int { watcherCount - synced.count }
    package var streamCount: Int { streams.count - freeStreams.count }
    package var hasLagging: Bool { laggingCount > 0 || catchUpScan != nil }

    // MARK: Streams

    /// Opens a watch stream. `tag` is the caller's ID for it, which is passed back in each `WatchDelivery`.
    package func open(tag: UInt64) -> StreamNumber {
        let number = freeStreams.popLast() ?? StreamNumber(streams.count)
        if Int(number) == streams.count { streams.append(Stream()) }
        streams[Int(number)] = Stream(tag: tag, isOpen: true)
        return number
    }

    /// Ends a stream with its watchers, without sending anything.
    package func close(_ stream: StreamNumber) {
        check(stream)
        for watcher in streams[Int(stream)].watchers.values { drop(watcher) }
        streams[Int(stream)] = Stream()
        freeStreams.append(stream)
    }

    /// Called when the stream can accept deliveries again.
    package func resume(_ stream: StreamNumber) {
        check(stream)
        streams[Int(stream)].isBlocked = false
        // Sorted by id instead of the dictionary's order, so that test runs are repeatable.
        for (_, number) in streams[Int(stream)].watchers.sorted(by: { $0.key < $1.key })
        where watchers[Int(number)].state == .parked {
            addLagging(number)
        }
    }

    package func isBlocked(_ stream: StreamNumber) -> Bool { streams[Int(stream)].isBlocked }
    package func watcherCount(_ stream: StreamNumber) -> Int { streams[Int(stream)].watchers.count }

    /// The ranges that a stream watches, sorted by id.
    package func ranges(_ stream: StreamNumber) -> [(id: Int64, key: [UInt8], end: [UInt8])] {
        streams[Int(stream)].watchers.sorted { $0.key < $1.key }.map { id, number in
            (id, watchers[Int(number)].key, watchers[Int(number)].end)
        }
    }

    // MARK: Watchers

    /// Registers a watcher and returns its id. The caller must send the "created" response before the hub continues.
    package func create(_ request: WatcherRequest, on stream: StreamNumber, _ store: KeyValueStore) throws(WatchError)
        -> Int64
    {
        check(stream)
        let key = request.key.isEmpty ? [0] : request.key
        if !request.end.isEmpty && request.end != [0] && request.end.compare(key) <= 0 { throw .emptyRange }
        if request.startRevision < 0 { throw .negativeStart }
        let id = try chooseID(request.watchID, stream)

        var options: WatcherOptions = []
        if request.previousPairs { options.insert(.previousPairs) }
        if request.fragments { options.insert(.fragments) }
        if request.progress { options.insert(.progress) }
        if request.dropsPuts { options.insert(.dropsPuts) }
        if request.dropsDeletes { options.insert(.dropsDeletes) }
        let next = request.startRevision == 0 ? store.currentRevision + 1 : request.startRevision
        let watcher = Watcher(
            state: .parked, options: options, stream: stream, id: id, start: request.startRevision, next: next, key: key, end: request.end)

        let number = freeWatchers.popLast() ?? Number(watchers.count)
        if Int(number) == watchers.count { watchers.append(watcher) } else { watchers[Int(number)] = watcher }
        streams[Int(stream)].watchers[id] = number
        streams[Int(stream)].unsynced += 1
        if next > store.currentRevision {
            addSynced(number)
        } else if !streams[Int(stream)].isBlocked {
            addLagging(number)
        }
        return id
    }

    /// Ends a watcher. False when the stream has no watcher with this id.
    package func cancel(_ id: Int64, on stream: StreamNumber) -> Bool {
        check(stream)
        guard let number = streams[Int(stream)].watchers[id] else { return false }
        end(number)
        return true
    }

    private func chooseID(_ wanted: Int64, _ stream: StreamNumber) throws(WatchError) -> Int64 {
        if wanted != 0 {
            if streams[Int(stream)].watchers[wanted] != nil { throw .duplicateID }
            return wanted
        }
        while streams[Int(stream)].watchers[streams[Int(stream)].nextID] != nil { streams[Int(stream)].nextID += 1 }
        defer { streams[Int(stream)].nextID += 1 }
        return streams[Int(stream)].nextID
    }

    /// Called when a snapshot from the leader has replaced the store. Synced watchers have missed the changes after `known`, the last
    /// revision delivered, so they become lagging and catch up from the new store.
    package func storeReplaced(known: Int64, by store: KeyValueStore) {
        for number in watchers.indices where watchers[number].state == .synced {
            let next = max(watchers[number].next, known + 1)
            if next > store.currentRevision { continue }
            unsync(Number(number), next: next)
            if !streams[Int(watchers[number].stream)].isBlocked { addLagging(Number(number)) }
        }
    }

    // MARK: Progress

    /// Responds to a progress request, but only if all watchers of the stream are up to date.
    package func progressRequest(_ stream: StreamNumber, _ store: KeyValueStore, _ sink: some WatchSink) {
        check(stream)
        let state = streams[Int(stream)]
        if state.watchers.isEmpty || state.unsynced > 0 || state.isBlocked || isNotifying { return }
        let current = store.currentRevision
        guard state.watchers.values.allSatisfy({ mayReportProgress(current, to: $0) }) else { return }
        send(WatchDelivery(stream: state.tag, watchID: -1, revision: current, content: .progress), stream, sink)
    }

    /// Called at each progress notification interval. Notifies the watchers that set `progress_notify` and received no events in the
    /// interval.
    package func progressTick(_ stream: StreamNumber, _ store: KeyValueStore, _ sink: some WatchSink) {
        check(stream)
        if isNotifying { return }
        for (id, number) in streams[Int(stream)].watchers.sorted(by: { $0.key < $1.key }) {
            let options = watchers[Int(number)].options
            guard options.contains(.progress) else { continue }
            watchers[Int(number)].options.remove(.hadEvents)
            if options.contains(.hadEvents) || !mayReportProgress(store.currentRevision, to: number) { continue }
            send(
                WatchDelivery(
                    stream: streams[Int(stream)].tag, watchID: id, revision: store.currentRevision, content: .progress),
                stream, sink)
        }
    }

    /// Whether a progress notification at `revision` is safe. Clients resume from that revision, so it must not be below the watcher's
    /// start revision, which may come from a member that is ahead of this one (etcd issue 20221).
    private func mayReportProgress(_ revision: Int64, to number: Number) -> Bool {
        watchers[Int(number)].state == .synced && (watchers[Int(number)].start <= revision || plantsProgressBelowStart)
    }

    /// Sends a delivery that may be dropped, because the next progress notification supersedes it.
    private func send(_ delivery: WatchDelivery, _ stream: StreamNumber, _ sink: some WatchSink) {
        if streams[Int(stream)].isBlocked { return }
        if !sink.deliver(delivery) { streams[Int(stream)].isBlocked = true }
    }

    // MARK: States

    /// Delivers encoded events to a watcher, in fragments if it allows them. Returns false if the stream's buffer is full.
    func deliver(_ block: WatchEventBlock, to number: Number, revision: Int64, _ sink: some WatchSink) -> Bool {
        let isSplit = watchers[Int(number)].options.contains(.fragments)
        let cuts = isSplit ? block.cuts(messageMax: messageBytesMax, envelope: envelopeBytes) : []
        return deliver(.events(block, cuts: cuts), count: block.count, to: number, revision: revision, sink)
    }

    /// Delivers a watcher's events in a very large revision, which are read from the store later. Returns false if the stream's buffer is
    /// full.
    func deliver(
        _ share: LargeRevisionWatcherScan.EventSpan, _ hold: RevisionPin, to number: Number, _ store: KeyValueStore, _ sink: some WatchSink
    ) -> Bool {
        let watcher = watchers[Int(number)]
        let bytesMax = watcher.options.contains(.fragments) ? messageBytesMax - envelopeBytes : .max
        let events = WatchEventCursor(watcher, share.changes, hold, messageBytesMax: bytesMax, store)
        return deliver(.stored(events), count: share.count, to: number, revision: store.currentRevision, sink)
    }

    @inline(__always)
    private func deliver(_ content: WatchDelivery.Content, count: Int, to number: Number, revision: Int64, _ sink: some WatchSink) -> Bool {
        let stream = Int(watchers[Int(number)].stream)
        if streams[stream].isBlocked { return false }
        let delivery = WatchDelivery(
            stream: streams[stream].tag, watchID: watchers[Int(number)].id, revision: revision, content: content,
            isHistory: watchers[Int(number)].state != .synced)
        if !sink.deliver(delivery) {
            streams[stream].isBlocked = true
            return false
        }
        eventsDelivered += UInt64(count)
        watchers[Int(number)].options.insert(.hadEvents)
        return true
    }

    func addSynced(_ number: Number) {
        let (group, place) = synced.insert(number, key: watchers[Int(number)].key, end: watchers[Int(number)].end)
        watchers[Int(number)].state = .synced
        watchers[Int(number)].group = group
        watchers[Int(number)].place = place
        streams[Int(watchers[Int(number)].stream)].unsynced -= 1
    }

    func unsync(_ number: Number, next: Int64) {
        removeSynced(number)
        watchers[Int(number)].state = .parked
        watchers[Int(number)].next = next
        streams[Int(watchers[Int(number)].stream)].unsynced += 1
    }

    private func removeSynced(_ number: Number) {
        let place = watchers[Int(number)].place
        if let moved = synced.remove(group: watchers[Int(number)].group, place: place) {
            watchers[Int(moved)].place = place
        }
    }

    /// Marks a watcher as lagging, and appends it to the catch-up queue.
    func addLagging(_ number: Number) { laggingQueue.append((number, markLagging(number))) }

    /// Marks a watcher as lagging. Returns its queue ticket, which is valid until the watcher ends or is dequeued.
    func markLagging(_ number: Number) -> Int32 {
        lastTicket &+= 1
        watchers[Int(number)].state = .lagging
        watchers[Int(number)].place = lastTicket
        laggingCount += 1
        return lastTicket
    }

    func removeLagging(_ number: Number) {
        watchers[Int(number)].state = .parked
        watchers[Int(number)].place = -1
        laggingCount -= 1
    }

    /// Removes the next lagging watcher from the queue. It stays parked until it is added again.
    func takeLagging() -> Number? {
        while let queued = laggingQueue.first {
            laggingQueue.removeFirst()
            let watcher = watchers[Int(queued.watcher)]
            guard watcher.state == .lagging, watcher.place == queued.ticket else { continue }
            removeLagging(queued.watcher)
            return queued.watcher
        }
        return nil
    }

    /// Ends a watcher and removes it from its stream.
    func end(_ number: Number) {
        streams[Int(watchers[Int(number)].stream)].watchers[watchers[Int(number)].id] = nil
        if watchers[Int(number)].state != .synced { streams[Int(watchers[Int(number)].stream)].unsynced -= 1 }
        drop(number)
    }

    private func drop(_ number: Number) {
        switch watchers[Int(number)].state {
        case .synced: removeSynced(number)
        case .lagging: removeLagging(number)
        case .parked, .free: break
        }
        watchers[Int(number)] = Watcher()
        freeWatchers.append(number)
    }

    private func check(_ stream: StreamNumber) {
        invariant(
            stream >= 0 && Int(stream) < streams.count && streams[Int(stream)].isOpen, "watch stream \(stream) is open")
    }
}

extension KeyValueStore {
    /// The version that a change at revision `main` replaced, for `prev_kv`. Nil if the change created the key, or the old value was
    /// compacted.
    func previousVersion(_ key: RawSpan, _ main: Int64, create: Int64) -> KeyVersion? {
        create == main || main - 1 < compactedRevision ? nil : index.version(of: key, at: main - 1)
    }
}
