// The access log records which client accessed which keys. When it is enabled, it wraps the RPC handlers; when it is disabled, it costs
// nothing. The main thread only copies each call's keys and counters. Another thread formats and writes the lines a few milliseconds later.

import GRPC
import Linux
import MVCC
import Primitives
import Replica
import StateMachine
import Telemetry
import Transport

package final class AccessLog: AccessRecorder {
    /// Selects the calls to record.
    package struct Filter: Sendable, Equatable {
        package var reads: Bool
        package var writes: Bool
        /// Empty: all keys.
        package var prefixes: [Bytes]

        package init(reads: Bool = false, writes: Bool = true, prefixes: [Bytes] = []) {
            self.reads = reads
            self.writes = writes
            self.prefixes = prefixes
        }

        /// Whether a key or range overlaps one of the prefixes. `end` is as in requests: empty for one key, a zero byte for no upper bound.
        package func overlaps(_ key: RawSpan, _ end: RawSpan) -> Bool {
            if prefixes.isEmpty { return true }
            return prefixes.contains { prefix in
                let head = key.extracting(first: min(key.byteCount, prefix.count))
                if head.elementsEqual(prefix.rawSpan) { return true }
                guard end.byteCount > 0 else { return false }
                // The range begins before the prefix, and reaches into it.
                let isOpen = end.byteCount == 1 && end[byte: 0] == 0
                return key.compare(prefix.rawSpan) < 0 && (isOpen || end.compare(prefix.rawSpan) > 0)
            }
        }
    }

    package struct Settings: Sendable, Equatable {
        /// A file path or the journal. Empty disables the log.
        package var output = ""
        package var filter = Filter()
        package var rotation = LogRotation()

        package init() {}
    }

    /// How long a record is buffered before it is handed to the writer thread.
    private static let delay: UInt64 = 50_000_000

    let filter: Filter
    /// The replica that is being logged. It resolves credentials to users and provides the store's revision.
    // Unowned: its responder owns this log.
    unowned var member: Replica?
    private let loop: EventLoop
    private let writer: AccessLogWriter
    private var inFlight: InFlightAccessRecords
    private var refusalBudget: RejectedCallLogBudget
    /// The number of rejected calls that were left out of the log since startup. `reportedRefusals` of them have been reported in it.
    package private(set) var omittedRefusals = 0
    private var reportedRefusals = 0
    private var isFlushScheduled = false
    /// Clock readings, cached for the loop iteration in which the last call completed.
    private var iterationStart: UInt64 = 0
    private var monotonic: UInt64 = 0
    private var wall: UInt64 = 0

    package init(_ settings: Settings, _ loop: EventLoop) throws(SystemError) {
        filter = settings.filter
        inFlight = InFlightAccessRecords(filter)
        refusalBudget = RejectedCallLogBudget(fileMegabytes: settings.rotation.maxSizeMegabytes)
        self.loop = loop
        writer = try AccessLogWriter(to: settings.output, settings.rotation)
    }

    /// The number of records dropped because the disk was too slow.
    package var lostCount: Int { writer.lostCount }

    /// Starts a record, or returns nil if the filter matches none of the keys. `read` extracts the keys from the request. With `isEarly`
    /// the record is always started, because the keys are only known when the call completes.
    func beginRecord(
        _ method: AccessLogMethod, _ caller: Caller, byteCount: Int = 0, isEarly: Bool = false,
        _ read: (inout AccessedKeys) -> Void = { _ in }
    ) -> AccessLogHandle? {
        guard let note = inFlight.open(isEarly: isEarly, read) else { return nil }
        let call = caller.call
        // The peer's identity is resolved once per connection.
        if let call, inFlight.isUnregistered(call) { inFlight.register(call, member?.responder.server?.peer(of: call)) }
        inFlight.begin(note, method, caller, call, started: loop.now, byteCount: byteCount)
        return note
    }

    package func end(_ note: AccessLogHandle, responseBytes: Int, hasChanges: Bool, _ failure: GRPCStatus?) {
        end(note, responseBytes: responseBytes, hasChanges: hasChanges, notedChanges: 0, failure)
    }

    func end(_ note: AccessLogHandle, responseBytes: Int, hasChanges: Bool, notedChanges: Int, _ failure: GRPCStatus?) {
        defer { inFlight.close(note) }
        guard let member else { return }
        if hasChanges, notedChanges == 0 { _ = addChangedKeys(to: note, member.state.kv, from: 0, budget: .max) }
        guard inFlight.hasKeys(note) else { return }
        if !isFlushScheduled { scheduleFlush() }
        if iterationStart != loop.now || wall == 0 {
            iterationStart = loop.now
            monotonic = Linux.Clock.monotonic()
            wall = Linux.Clock.wall()
        }
        // An invalid token yields no user name. The outcome field shows the rejection.
        let user = inFlight.credentials(note).flatMap { member.state.auth.isEnabled ? try? member.state.identify($0).user : nil } ?? []
        let words = failure.map { Bytes(($0.message.isEmpty ? $0.code.name : $0.message).utf8) } ?? []
        if let failure, isRefusal(failure, of: inFlight.credentials(note), member) {
            guard refusalBudget.admitRefusal(textBytes: inFlight.keyBytes(note) + user.count + words.count) else {
                omittedRefusals += 1
                return
            }
        } else {
            refusalBudget.noteRecord(keyBytes: inFlight.keyBytes(note))
        }
        let revision = failure == nil ? member.state.kv.currentRevision : 0
        func write() -> Bool {
            inFlight.write(
                note, responseBytes: responseBytes, revision: revision, isChange: hasChanges && failure == nil, monotonic: monotonic,
                wall: wall, user: user, failure: words)
        }
        if write() { return }
        submitBatch()
        guard write() else { unreachable("a call longer than a page") }
    }

    /// Whether a failed call was rejected, and so certainly had no effect. A timeout of an authenticated user's call does not count,
    /// because the write may have been applied.
    private func isRefusal(_ failure: GRPCStatus, of caller: Caller?, _ member: Replica) -> Bool {
        guard [.unavailable, .deadlineExceeded, .cancelled, .unknown].contains(failure.code) else { return true }
        if failure == EtcdError.tooManyRequests { return true }
        do throws(GRPCStatus) { try member.state.auth.checkUser(try member.state.identify(caller ?? .plain)) } catch { return true }
        return false
    }

    /// Adds the keys deleted with a lease, which are only known after the deletion. Returns the position in `kv.changes` to resume from.
    func addChangedKeys(to note: AccessLogHandle, _ kv: KeyValueStore, from start: Int, budget: Int) -> Int {
        if start == 0, inFlight.hasKeys(note) { return kv.changes.count }
        let changes = kv.changes[start...].prefix(budget)
        for change in changes { kv.withChange(change) { key, _ in inFlight.add(note, change.isDelete ? .delete : .put, key) } }
        return changes.endIndex
    }

    private func scheduleFlush() {
        isFlushScheduled = true
        // Captures strongly: a weak reference permanently slows down retaining an object, and this one is retained for every call.
        loop.schedule(after: Self.delay) { [self] in flush() }
    }

    /// Passes the buffered records to the writer thread if it is idle. Otherwise they keep accumulating in one batch, because a nearly
    /// empty batch takes as much memory as a full one.
    private func flush() {
        isFlushScheduled = false
        guard !inFlight.batch.isEmpty else { return }
        if writer.isIdle { submitBatch() } else { scheduleFlush() }
    }

    /// Passes the current batch to the writer thread. The count of omitted refusals goes with it, so that refusals alone add no lines.
    private func submitBatch() {
        guard !inFlight.batch.isEmpty || omittedRefusals > reportedRefusals else { return }
        var page = inFlight.takeBatch()
        page.note(omittedRefusals: omittedRefusals - reportedRefusals, at: wall)
        reportedRefusals = omittedRefusals
        writer.write(page)
    }

    /// Flushes and closes the log. No record may be added afterwards.
    package func finish() {
        submitBatch()
        writer.finish()
    }
}
