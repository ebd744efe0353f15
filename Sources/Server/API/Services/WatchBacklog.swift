// The send queue of a watch stream that has large events, or whose transport queue is full. It sends them, and everything after them, in
// chunks as the client consumes them, scheduled with the other long reads. Encoded events are shared by all streams, and the events of a
// large revision stay in the store.
//
//     message 1: head, chunk | chunk | chunk ...    message 2: head, chunk | chunk ...      (several when the watcher wants fragments)

import GRPC
import MVCC
import Primitives
import Protobuf
import Replica

final class WatchBacklog: LongRead {
    enum Events {
        case none
        /// Events that are already encoded. `ends`: the byte offset at which each message (fragment) ends.
        case encoded(WatchEventBlock, ends: [Int])
        case stored(WatchEventCursor)
    }

    /// The size of all backlogs. Events count once for each stream that shares them.
    final class Total {
        fileprivate(set) var bytes = 0
    }

    /// Sending pauses while more than this many bytes are queued for the client.
    private static let queuedMax = 64 << 10
    /// The estimated memory overhead of a queued item, excluding its events.
    private static let itemBytes = 256

    // Unowned: it owns this read until the read ends.
    private unowned let longReads: LongReads
    private let outlet: any StreamOutlet
    private var items = Deque<(head: Bytes, events: Events, bytes: Int)>()
    /// The number of bytes of memory that the queued items retain.
    private(set) var bytes = 0 { didSet { total.bytes += bytes - oldValue } }
    private let total: Total
    /// Progress within the first item: the index of the current message, and the event bytes sent so far.
    private var message = 0
    private var sent = 0
    private var isWaiting = false
    /// The number of queued `.stored` items per revision. Compaction must keep these revisions.
    private var revisions: [Int64: Int] = [:]
    /// Called with nil when the queue has been sent, or with the error that prevented it.
    private var done: ((GRPCStatus?) -> Void)?

    init(_ longReads: LongReads, _ outlet: any StreamOutlet, _ total: Total, _ done: @escaping (GRPCStatus?) -> Void) {
        self.longReads = longReads
        self.outlet = outlet
        self.total = total
        self.done = done
        isWaiting = true
        longReads.begin(self)
    }

    var countsTowardLimit: Bool { false }
    var connection: Int32 { outlet.connection }
    var queuedBytes: Int { outlet.queuedBytes }
    var revision: Int64? { revisions.keys.min() }

    /// Whether the last item has the same events, for another watcher of the stream. Adding them again then takes no memory.
    func endsWith(_ block: WatchEventBlock) -> Bool {
        guard !items.isEmpty, case .encoded(let last, _) = items[items.count - 1].events else { return false }
        return last === block
    }

    /// Queues a response. `head`: the encoded fields that precede the events in each message.
    func add(_ head: Bytes, _ events: Events) {
        var size = Self.itemBytes
        if case .encoded(let block, _) = events, !endsWith(block) { size += block.bytes.count }
        if case .stored(let stored) = events { revisions[stored.revision, default: 0] += 1 }
        items.append((head, events, size))
        bytes += size
    }

    /// Called when the stream is writable again.
    func resume() {
        guard !isWaiting, done != nil else { return }
        isWaiting = true
        longReads.resume(self)
    }

    func runStep() -> Bool {
        // Send several small messages per step, but stop after one item that had to be measured or read from the store.
        for _ in 0..<64 {
            guard let (head, events, _) = items.first else { return end(nil) }
            guard outlet.queuedBytes <= Self.queuedMax else {
                isWaiting = false
                outlet.notifyWritable()
                return false
            }
            if case .stored(let stored) = events {
                do throws(GRPCStatus) { try runStep(with: stored, head) } catch { return end(error) }
                return true
            }
            _ = sendChunk(bytesMax: chunkBytes)
        }
        return true
    }

    /// Sends up to `bytes` now, without reading the store or waiting for a short queue.
    func sendEncoded(bytes: Int) {
        var left = bytes
        while left > 0, let count = sendChunk(bytesMax: min(left, chunkBytes)) { left -= count }
        if items.isEmpty { _ = end(nil) }
    }

    private var chunkBytes: Int { min(outlet.chunkBytes, longReads.chunkWeight) }

    /// Sends the next part of the first item and returns its size; nil if there is no item, or it is in the store.
    private func sendChunk(bytesMax: Int) -> Int? {
        guard let (head, events, _) = items.first else { return nil }
        switch events {
        case .none:
            _ = outlet.send { $0 += head }
            dropFirst()
            return head.count
        case .encoded(let block, let ends):
            let (bytes, part) = (block.bytes, sent..<min(ends[message], sent + bytesMax))
            send(bytes.rawSpan.extracting(part), head, ends)
            return part.count
        case .stored: return nil
        }
    }

    private func runStep(with stored: WatchEventCursor, _ head: Bytes) throws(GRPCStatus) {
        let chunk: Bytes
        do throws(KeyValueError) {
            guard try stored.measure(longReads.member.state.kv) else { return }
            chunk = try stored.read(longReads.member.state.kv, bytesMax: min(chunkBytes, stored.ends[message] - sent)).bytes
        } catch { throw GRPCStatus(.unavailable, "covey: this member restored a snapshot while sending events; retry the watch") }
        let size = head.count + stored.ends[message] - sent
        guard size <= Int(Int32.max) else { throw EtcdError.responseTooLarge(size) }
        if !chunk.isEmpty { send(chunk.rawSpan, head, stored.ends) }
    }

    private func send(_ chunk: RawSpan, _ head: Bytes, _ ends: [Int]) {
        if sent == (message == 0 ? 0 : ends[message - 1]) {
            outlet.begin(rest: ends[message] - sent - chunk.byteCount) { output in
                output += head
                if message < ends.count - 1 { WatchStream.markFragment(&output) }
                output.append(chunk)
            }
        } else {
            outlet.sendRemainder(chunk)
        }
        sent += chunk.byteCount
        invariant(sent <= ends[message], "a chunk crosses the end of its message")
        if sent == ends[message] { message += 1 }
        if message == ends.count { dropFirst() }
    }

    private func dropFirst() {
        let item = items.removeFirst()
        invariant(item.bytes <= bytes, "an item was not counted")
        (bytes, message, sent) = (bytes - item.bytes, 0, 0)
        guard case .stored(let stored) = item.events, let count = revisions[stored.revision] else { return }
        revisions[stored.revision] = count == 1 ? nil : count - 1
    }

    func abort() { _ = end(EtcdError.readTooSlowly) }

    /// Discards the remaining items.
    func cancel() {
        done = nil
        _ = end(nil)
    }

    private func end(_ failure: GRPCStatus?) -> Bool {
        (items, revisions, bytes) = (Deque(), [:], 0)
        longReads.end(self)
        done.take()?(failure)
        return false
    }
}
