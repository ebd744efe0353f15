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
    var host = MemberID.none
    var life = 0
    var stream: WatchHub.StreamNumber = -1
    /// The tag of the watcher's current stream. Deliveries on its earlier streams are ignored.
    var tag: UInt64 = 0

    static let all = [
        SimulatedWatcher(part: nil, withPrevious: true), SimulatedWatcher(part: 0x62, withPrevious: false),
        SimulatedWatcher(part: 0x6c, withPrevious: true),
        SimulatedWatcher(part: 0x72, withPrevious: false),
    ]

    func wants(_ change: ApplyHistory.Change) -> Bool { part.map { change.pair.key.first == $0 } ?? true }

    var request: WatcherRequest {
        var request = WatcherRequest()
        request.key = part.map { [$0] } ?? [0]
        request.end = part.map { [$0 + 1] } ?? [0]
        request.startRevision = next
        request.previousPairs = withPrevious
        request.progress = true
        return request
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
        checkReceived(through: revision, history)
        // Clients resume from the last progress notification, so a lower one would make them receive old events again.
        if revision < max(start, next - 1) { fail("progress at \(revision), below its start \(start) or its last event") }
        next = revision + 1
    }

    mutating func verify(compacted revision: Int64, _ history: ApplyHistory) {
        if revision <= next || revision > history.compactedRevision {
            fail("an invalid compaction notice for \(revision); it needs \(next)")
        }
        next = revision
        host = .none
    }

    func checkReceived(through revision: Int64, _ history: ApplyHistory) {
        for change in history.changes[history.firstChange(of: next)...] where change.pair.modRevision <= revision && wants(change) {
            fail("no event for \(change.pair.modRevision), although everything up to \(revision) should have been delivered")
        }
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
    /// Called periodically. The watcher connects to a member, requests progress, gets a periodic progress notification, or moves to another
    /// member.
    func stepWatcher(_ number: Int) {
        schedule(after: Int.random(in: 20_000...200_000, using: &random), .watcher(number))
        let watcher = watchers[number]
        if watcher.host != .none, host(watcher.host).isUp, host(watcher.host).incarnation == watcher.life {
            let leaves = isFaulty && random.chance(1, in: 10)
            if leaves { (watchers[number].host, watchers[number].tag) = (.none, 0) }
            return call(watcher.host) { host in host.serve(watcher.stream, ends: leaves) }
        }
        guard let target = servingHosts.randomElement(using: &random) else { return }
        call(target) { [unowned self] host in
            watchers[number].host = host.id
            watchers[number].life = host.incarnation
            watchers[number].start = watchers[number].next
            watchers[number].tag = newID() << 8 | UInt64(number)
            watchers[number].stream = host.open(watchers[number].request, tag: watchers[number].tag)
        }
    }

    func deliverToWatcher(_ delivery: WatchDelivery, from teller: SimulatedHost) -> Bool {
        let number = Int(delivery.stream & 0xff)
        guard watchers[number].tag == delivery.stream else { return true }
        if random.chance(1, in: 30) {
            let stream = watchers[number].stream
            call(teller.id, after: Int.random(in: 500...50_000, using: &random)) { $0.resume(stream) }
            return false
        }
        func hear(_ block: WatchEventBlock) {
            guard let response = try? WatchResponse(decoding: block.bytes) else { fail("\(teller.id) sends events that cannot be read") }
            watchers[number].verify(response.events, history)
        }
        switch delivery.content {
        case .events(let block, _): hear(block)
        case .stored(let events):
            guard let block = try? events.readAll(teller.node!.state.kv) else { fail("\(teller.id) has lost events that it announced") }
            hear(block)
        case .progress: watchers[number].verify(progress: delivery.revision, history)
        case .compacted(let revision): watchers[number].verify(compacted: revision, history)
        }
        return true
    }
}

extension SimulatedHost: WatchSink {
    func deliver(_ delivery: WatchDelivery) -> Bool { world.deliverToWatcher(delivery, from: self) }

    func open(_ request: WatcherRequest, tag: UInt64) -> WatchHub.StreamNumber {
        let stream = hub.open(tag: tag)
        do throws(WatchError) { _ = try hub.create(request, on: stream, node!.state.kv) } catch { world.fail("cannot watch: \(error)") }
        scheduleIteration()
        return stream
    }

    func serve(_ stream: WatchHub.StreamNumber, ends: Bool) {
        if ends { return hub.close(stream) }
        guard isWatched(stream), let store = node?.state.kv else { return }
        if world.random.chance(1, in: 2) { hub.progressRequest(stream, store, self) } else { hub.progressTick(stream, store, self) }
    }

    func resume(_ stream: WatchHub.StreamNumber) {
        guard isWatched(stream) else { return }
        hub.resume(stream)
        scheduleIteration()
    }

    /// Calls may overtake each other, so the watcher may have moved in the meantime.
    private func isWatched(_ stream: WatchHub.StreamNumber) -> Bool {
        world.watchers.contains { $0.host == id && $0.life == incarnation && $0.stream == stream }
    }
}
