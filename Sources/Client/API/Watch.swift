// A watch that resumes after connection failures, server failures and leader changes.
//
//   opened --created--> following --changes--> following
//      ^                   |  |
//      |     stream ended  |  | the history we need is compacted
//      +---- (pause) ------+  +--> gap: report it, resume after it
//
// `next` is the first revision that has not been seen. Every stream is opened there, so that no change is missed or seen twice.

import GRPC
import Linux
import Primitives
import Protobuf

/// One key that was written or deleted.
public struct KeyChange: Sendable {
    /// The type of a change.
    public enum Kind: Sendable {
        /// The key was written.
        case put
        /// The key was deleted.
        case delete
    }

    /// Whether the key was written or deleted.
    public var kind: Kind
    /// The pair after the change. For a deleted key only `key` and `modRevision` are meaningful.
    public var pair: KeyValuePair
    /// The pair before the change, if it was requested and has not been compacted.
    public var previous: KeyValuePair?

    /// The key that changed.
    public var key: Blob { pair.key }
    /// True for a put of a key that did not exist.
    public var isCreation: Bool { kind == .put && pair.createRevision == pair.modRevision }
    /// The revision of the change.
    public var revision: Int64 { pair.modRevision }

    init(_ event: Event) {
        kind = event.type == .delete ? .delete : .put
        pair = KeyValuePair(event.kv ?? KeyValue())
        previous = event.prevKv.map { KeyValuePair($0) }
    }
}

/// An event of a watch.
public enum WatchEvent: Sendable {
    /// Changes in order. All changes of one revision come together.
    case changes([KeyChange])
    /// All changes up to this revision have been reported.
    case progress(revision: Int64)
    /// The changes of these revisions have been compacted and cannot be reported. Read the range again if they matter.
    case gap(ClosedRange<Int64>)
}

/// The changes of a range from a given revision on. ``Client/watch(_:from:options:)`` returns it.
///
/// It is an `AsyncSequence` for one reader. When the connection, the server or its leader is lost, the watch continues elsewhere
/// after the last revision it has reported. It ends with ``cancel()``, with the reader's task, or with an error that will not go
/// away by itself, such as a missing permission.
public final class Watch: AsyncSequence, Sendable {
    /// The type of the sequence's elements.
    public typealias Element = WatchEvent

    /// Filters and additional information for a watch.
    public struct Options: Sendable {
        /// Include the pair before each change.
        public var previous = false
        /// Report ``WatchEvent/progress(revision:)`` when there are no changes for the server's progress interval (ten minutes by default).
        public var progress = false
        /// Omit put events.
        public var ignorePuts = false
        /// Omit delete events.
        public var ignoreDeletes = false
        /// Count the revision of a compaction as lost, too. etcd before 3.4.34 and 3.5.16 silently omits its deletions.
        package var distrustsCompactedRevision = false

        /// Creates options. By default a watch reports all changes, without previous values or progress events.
        public init(previous: Bool = false, progress: Bool = false, ignorePuts: Bool = false, ignoreDeletes: Bool = false) {
            self.previous = previous
            self.progress = progress
            self.ignorePuts = ignorePuts
            self.ignoreDeletes = ignoreDeletes
        }
    }

    /// The keys that are watched.
    public let range: KeyRange
    /// The first revision whose changes are reported.
    public let startRevision: Int64
    private let session: WatchSession

    init(_ session: WatchSession, startRevision: Int64) {
        self.session = session
        self.startRevision = startRevision
        range = session.range
    }

    deinit { session.cancel() }

    /// Cancels the watch and ends the sequence.
    public func cancel() { session.cancel() }

    /// The next event; nil after ``cancel()``.
    public func next() async throws(ClientError) -> WatchEvent? { try await session.next() }

    /// Iterates over the events of a watch. All iterators of a watch share its position.
    public struct Iterator: AsyncIteratorProtocol {
        let watch: Watch

        /// Waits for the next event; nil after ``Watch/cancel()``.
        public func next() async throws(ClientError) -> WatchEvent? { try await watch.next() }

        /// Waits for the next event, on the caller's actor; nil after ``Watch/cancel()``.
        public func next(isolation actor: isolated (any Actor)?) async throws(ClientError) -> WatchEvent? {
            try await watch.next()
        }
    }

    /// Returns an iterator that continues with the next unread event.
    public func makeAsyncIterator() -> Iterator { Iterator(watch: self) }
}

extension Client {
    /// Watches a range for changes.
    ///
    ///     let watch = try await client.watch(.prefix("app/"))
    ///     for try await event in watch {
    ///         switch event {
    ///         case .changes(let changes): for change in changes { print(change.kind, change.key, change.pair.value) }
    ///         case .gap: try await readEverythingAgain()
    ///         case .progress: break
    ///         }
    ///     }
    ///
    /// When this call returns the watch is active, and reports every change from then on. To read a range and follow it without a
    /// gap, watch from the revision after the read:
    ///
    ///     let now = try await client.list(.prefix("app/"))
    ///     let watch = try await client.watch(.prefix("app/"), from: now.revision + 1)
    ///
    /// - Parameters:
    ///   - revision: Begin with the changes of this revision. Nil: begin with the next change.
    ///   - timeout: The limit for starting the watch. Once it is active there is none.
    public func watch(
        _ range: KeyRange, from revision: Int64? = nil, options: Watch.Options = Watch.Options(), timeout: Duration? = nil
    ) async throws(ClientError) -> Watch {
        let session = WatchSession(self, range, from: revision, options)
        let start = try await session.begin(.after(timeout ?? configuration.timeout))
        return Watch(session, startRevision: start)
    }
}

/// Runs one watch, and reopens its gRPC stream after each failure.
final class WatchSession: Sendable {
    private typealias Stream = MessageStream<WatchRequest, WatchResponse>

    private struct State: Sendable {
        var stream: Stream?
        var isOver = false
        /// The first revision not yet reported; 0 until the server has sent its current revision.
        var next: Int64
        /// The events of a message that arrives in fragments.
        var fragments: [Event] = []
        var failures = 0
        /// An event that arrived while the watch was being opened. It is reported first.
        var pendingEvent: WatchEvent?
    }

    let range: KeyRange
    private let client: Client
    private let options: Watch.Options
    private let state: Mutex<State>

    init(_ client: Client, _ range: KeyRange, from revision: Int64?, _ options: Watch.Options) {
        self.client = client
        self.range = range
        self.options = options
        state = Mutex(State(next: revision ?? 0))
    }

    func cancel() {
        let stream = state.withLock { state in
            state.isOver = true
            defer { state.stream = nil }
            return state.stream
        }
        stream?.cancel()
    }

    private var isOver: Bool { state.withLock { $0.isOver } }
    private var overlap: Int64 { options.distrustsCompactedRevision ? 1 : 0 }

    // MARK: Opening

    /// Returns the first revision that will be reported.
    func begin(_ deadline: Deadline) async throws(ClientError) -> Int64 {
        let timer = Task { [weak self] in
            guard !deadline.isNever else { return }
            // The sleep is cancelled once the watch is active.
            guard (try? await Task.sleep(nanoseconds: deadline.remaining)) != nil else { return }
            self?.cancel()
        }
        defer { timer.cancel() }
        while true {
            do throws(ClientError) {
                _ = try await stream()
                return state.withLock { $0.next }
            } catch {
                if Task.isCancelled { throw .cancelled }
                if isOver { throw ClientError(EtcdError.contextDeadlineExceeded, detail: error.detail) }
                try await recover(from: error)
            }
        }
    }

    /// Returns the current stream, or a new one with an active watch.
    private func stream() async throws(ClientError) -> Stream {
        if let stream = state.withLock({ $0.stream }) { return stream }
        let stream = client.watches.open(CallOptions(requireLeader: true))
        let isOver = state.withLock { state in
            state.stream = stream
            state.fragments = []
            return state.isOver
        }
        if isOver {
            stream.cancel()
            throw .cancelled
        }
        var create = WatchCreateRequest(key: range.start.bytes, rangeEnd: range.endBytes)
        // The server refuses an earlier start if `next` is the revision of the compaction. Events before `next` are dropped.
        create.startRevision = state.withLock { $0.next > 1 ? $0.next - overlap : $0.next }
        create.prevKv = options.previous
        create.progressNotify = true
        create.fragment = true
        if options.ignorePuts { create.filters.append(.noput) }
        if options.ignoreDeletes { create.filters.append(.nodelete) }
        try await stream.send(WatchRequest(requestUnion: .createRequest(create)))
        guard let response = try await stream.next() else {
            throw ClientError(code: .unavailable, message: "the watch stream ended")
        }
        if response.canceled { try handleCancellation(response, on: stream) }
        state.withLock { state in
            state.failures = 0
            // A watch without a start revision begins after the revision at which it was created.
            if state.next == 0, let header = response.header { state.next = header.revision + 1 }
        }
        return stream
    }

    // MARK: Following

    func next() async throws(ClientError) -> WatchEvent? {
        while true {
            if let early = state.withLock({ state in
                defer { state.pendingEvent = nil }
                return state.pendingEvent
            }) {
                return early
            }
            if isOver { return nil }
            do throws(ClientError) {
                let stream = try await stream()
                guard let response = try await stream.next() else {
                    throw ClientError(code: .unavailable, message: "the watch stream ended")
                }
                if response.canceled { try handleCancellation(response, on: stream) }
                if let event = makeEvent(response) { return event }
            } catch {
                if Task.isCancelled { throw .cancelled }
                if isOver { return nil }
                try await recover(from: error)
            }
        }
    }

    private func makeEvent(_ response: WatchResponse) -> WatchEvent? {
        state.withLock { state in
            state.fragments += response.events
            if response.fragment { return nil }
            // A server may resend events after its history was replaced. Drop those that were already reported.
            let events = state.fragments.filter { ($0.kv?.modRevision ?? 0) >= state.next }
            state.fragments = []
            if let last = events.last?.kv?.modRevision {
                state.next = max(state.next, last + 1)
                return .changes(events.map { KeyChange($0) })
            }
            guard response.events.isEmpty, !response.created, let revision = response.header?.revision else { return nil }
            state.next = max(state.next, revision + 1)
            return options.progress ? .progress(revision: revision) : nil
        }
    }

    /// Handles a response in which the server cancels the watch but keeps the stream open.
    private func handleCancellation(_ response: WatchResponse, on stream: Stream) throws(ClientError) {
        if response.compactRevision > 0 {
            state.withLock { state in
                let first = max(state.next, 1)
                state.next = max(state.next, response.compactRevision + overlap)
                if first < state.next { state.pendingEvent = .gap(first...state.next - 1) }
                state.stream?.cancel()
                state.stream = nil
            }
            throw Self.restartAfterCompaction
        }
        throw stream.noting(ClientError(GRPCStatus(watchRefusal: response.cancelReason)))
    }

    private static let restartAfterCompaction = ClientError(code: .unavailable, message: "the watch restarts after the compacted revision")

    // MARK: Reconnecting

    /// Waits until the next attempt is due. Throws if the error is permanent.
    private func recover(from error: ClientError) async throws(ClientError) {
        let failures = state.withLock { state in
            state.stream?.cancel()
            state.stream = nil
            if error != Self.restartAfterCompaction { state.failures += 1 }
            return state.failures
        }
        if error == Self.restartAfterCompaction { return }
        if error == .closed { throw error }
        if client.logsInAgain(after: error), failures <= RetryPolicy.authenticationsMax { return }
        let endpoints = client.configuration.endpoints.count
        guard
            error.code == .unavailable || error.code == .internal || error.code == .cancelled
                || RetryPolicy.isLearnerRejection(error.status, endpoints: endpoints)
        else { throw error }
        do {
            try await Task.sleep(for: RetryPolicy.backoff(beforeAttempt: failures + 1, endpoints: endpoints))
        } catch {
            throw .cancelled
        }
    }
}

extension GRPCStatus {
    /// Parses a watch's `cancel_reason`. If the server rejected the watch, that text contains the status code and the message.
    package init(watchRefusal reason: String) {
        let (before, between) = ("rpc error: code = ", " desc = ")
        if reason.hasPrefix(before) {
            for number in 1...16 as ClosedRange<UInt32> {
                let code = GRPCCode(rawValue: number)
                let start = before + code.name + between
                if reason.hasPrefix(start) {
                    self.init(code, String(reason.dropFirst(start.count)))
                    return
                }
            }
        }
        self.init(.invalidArgument, reason.isEmpty ? EtcdError.watchCanceled.message : reason)
    }
}
