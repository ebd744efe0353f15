// Simulated watch clients. Each watches some of the keys from the first revision to the last, and moves to another member when its member
// crashes, or at random. It must receive every change exactly once, in order, with all changes of a revision together, or else a compaction
// notice.

import MVCC
import Primitives
import Protobuf
import Raft

struct SimulatedWatcher {
    /// First byte of the keys; nil: all.
    var part: UInt8?
    var withPrevious: Bool
    /// Everything before this revision was delivered.
    var next: Int64 = 1
    /// The start revision of the current watch.
    var start: Int64 = 1
    /// Responses on earlier streams are ignored.
    var stream: SimulatedStream?

    static var all: [SimulatedWatcher] {
        [
            SimulatedWatcher(part: nil, withPrevious: true), SimulatedWatcher(part: 0x62, withPrevious: false),
            SimulatedWatcher(part: 0x6c, withPrevious: true),
            SimulatedWatcher(part: 0x72, withPrevious: false),
        ]
    }

    func wants(_ change: ApplyHistory.Change) -> Bool { part.map { change.pair.key.first == $0 } ?? true }

    var request: WatchRequest {
        let (key, end) = ([part ?? 0], [part.map { $0 + 1 } ?? 0])
        let create = WatchCreateRequest(key: key, rangeEnd: end, startRevision: next, progressNotify: true, prevKv: withPrevious)
        return WatchRequest(requestUnion: .createRequest(create))
    }

    // MARK: - Checking deliveries

    mutating func verify(_ events: [Protobuf.Event], _ history: ApplyHistory) {
        var place = history.firstChange(of: next)
        let changes = history.changes
        func skip() { while place < changes.count, !wants(changes[place]) { place += 1 } }
        for event in events {
            skip()
            guard place < changes.count, let pair = event.kv else { return fail("an event that did not happen: \(event)") }
            let expected = changes[place]
            if pair != expected.pair || (event.type == .delete) != expected.isDelete {
                return fail("revision \(pair.modRevision), but \(expected.pair.modRevision) comes next")
            }
            let mayLackPrevious = !withPrevious || pair.modRevision - 1 < history.compactedRevision
            if event.prevKv != expected.previous, event.prevKv != nil || !mayLackPrevious {
                return fail("revision \(pair.modRevision) with the wrong previous pair: \(event)")
            }
            next = pair.modRevision + 1
            place += 1
        }
        skip()
        if place < changes.count, changes[place].pair.modRevision < next { fail("only part of revision \(next - 1)") }
    }

    /// Called when the server reports that everything up to `revision` was delivered.
    mutating func verify(progress revision: Int64, _ history: ApplyHistory) {
        if let missing = firstMissing(through: revision, history) { fail("progress at \(revision), but no event for \(missing)") }
        // Clients resume from the last progress notification, so a lower one would make them receive old events again.
        if revision < max(start, next - 1) { fail("progress at \(revision), below its start \(start) or its last event") }
        next = revision + 1
    }

    mutating func verify(compacted revision: Int64, _ history: ApplyHistory) {
        if revision <= next || revision > history.compactedRevision {
            fail("an invalid compaction notice for \(revision); it needs \(next)")
        }
        next = revision
    }

    func firstMissing(through revision: Int64, _ history: ApplyHistory) -> Int64? {
        history.changes[history.firstChange(of: next)...].first { $0.pair.modRevision <= revision && wants($0) }?.pair.modRevision
    }

    private func fail(_ what: String) {
        FailureReporter.fail("a watcher of \(part.map { "keys with \($0)" } ?? "all keys") received \(what)")
    }
}

extension ApplyHistory {
    /// The index of the first change at `revision` or later.
    func firstChange(of revision: Int64) -> Int {
        var (low, high) = (0, changes.count)
        while low < high {
            let middle = (low + high) / 2
            if changes[middle].pair.modRevision < revision { low = middle + 1 } else { high = middle }
        }
        return low
    }
}

extension SimulatedCluster {
    /// Called periodically. The watcher connects to a member, requests progress, or moves to another member.
    func stepWatcher(_ number: Int) {
        if let stream = watchers[number].stream, stream.isOpen, !isFaulty || random.chance(9, in: 10) {
            return stream.process.input { stream.write(WatchRequest(requestUnion: .progressRequest(WatchProgressRequest()))) }
        }
        guard let target = servingHosts.randomElement(using: &random) else { return }
        call(target) { [self] server in
            closeWatcher(number)
            let stream = SimulatedStream(server, RPC.Watch.watch) { [self] in if watchers[number].stream === $0 { received($1, by: number) }
            }
            (watchers[number].stream, watchers[number].start) = (stream, watchers[number].next)
            stream.write(watchers[number].request)
        }
    }

    private func closeWatcher(_ number: Int) { if let stream = watchers[number].stream.take() { stream.process.input(stream.cancel) } }

    private func received(_ response: WatchResponse, by number: Int) {
        if response.canceled {
            guard response.compactRevision > 0 else { fail("a watch is cancelled: \(response.cancelReason)") }
            watchers[number].verify(compacted: response.compactRevision, history)
            closeWatcher(number)
        } else if !response.events.isEmpty {
            watchers[number].verify(response.events, history)
        } else if !response.created {
            watchers[number].verify(progress: response.header!.revision, history)
        }
    }
}
