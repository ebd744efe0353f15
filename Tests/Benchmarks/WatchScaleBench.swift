// 100,000 watchers on 1,000 connections, while a thousand keys change each second. The mix resembles a large Kubernetes cluster: most watch
// one object, some a prefix, and a few everything.
//
//     each connection has one stream with 100 watchers:
//         99   one key each, which no other single-key watcher has
//          1   the keys of ten connections, its own among them; on every hundredth connection all keys there are
//
// So each change has about twenty watchers. Each must receive it exactly once and in revision order, and no other watcher may.

import Glibc
import Linux
import Primitives
import Protobuf

final class WatchScaleBench: LoadOwner {
    private static let connections = 1000
    private static let watchers = 100
    private static let keysOfOne = watchers - 1
    private static let keysOfTen = 10 * keysOfOne
    private static let keys = connections * keysOfOne
    private static let changesPerSecond = 1000.0
    private static let changesOfRound = 10_000
    private static let silenceMax: UInt64 = 30_000_000_000

    struct Outcome {
        var events = 0
        var latencies = Latencies()
    }

    private let port: Int
    private let loop: EventLoop
    /// The watchers' connections, followed by one connection for puts.
    private var lanes: [LoopConnection] = []
    /// What the loop waits for.
    private var isOver: () -> Bool = { false }
    private var lastMessageAt = monotonic()

    private var created = 0
    /// How many events each watcher has got, and the revision of the last one.
    private var seen = [Int](repeating: 0, count: connections * watchers)
    private var revisions = [Int64](repeating: 0, count: connections * watchers)

    private var begin: UInt64 = 0
    /// Over all rounds.
    private var changes = 0
    private var stored = 0
    /// How often each key has changed, and the scheduled time of its last change.
    private var changed = [Int](repeating: 0, count: keys)
    private var dueAt = [UInt64](repeating: 0, count: keys)
    /// The total number of events that all watchers should receive in this round.
    private var due = 0
    private var outcome = Outcome()

    /// One connection on the loop.
    private final class LoopConnection: EventHandler {
        let connection: LoadConnection
        private let loop: EventLoop
        private var registration: EventLoop.Registration?

        init(_ connection: LoadConnection, _ loop: EventLoop) {
            self.connection = connection
            self.loop = loop
            do { registration = try loop.register(connection.descriptor, self) } catch { fail("\(error)") }
        }

        func ready(readable: Bool, writable: Bool) {
            if readable { connection.read(now: monotonic()) }
            if let reason = connection.broken { fail("port \(connection.port), connection \(connection.index): \(reason)") }
            flush()
        }

        func flush() {
            connection.flush()
            if let registration { loop.change(registration, readable: true, writable: connection.wantsToWrite) }
        }

        func close() { if let registration { loop.deregister(registration) } }
    }

    init(port: Int) {
        self.port = port
        do { loop = try EventLoop() } catch { fail("\(error)") }
        loop.atEndOfIteration { [unowned self] in if isOver() { loop.stop() } }
        watchForSilence()
    }

    private func run(until isOver: @escaping () -> Bool) {
        self.isOver = isOver
        lastMessageAt = monotonic()
        if !isOver() { loop.run() }
    }

    private func watchForSilence() {
        loop.schedule(after: 1_000_000_000) { [unowned self] in
            if monotonic() > lastMessageAt + WatchScaleBench.silenceMax {
                fail(
                    "port \(port): nothing more arrives after \(created) watchers, \(stored) of \(changes) puts and "
                        + "\(outcome.events) events")
            }
            watchForSilence()
        }
    }

    // MARK: Watchers

    /// Connects, and returns when all watchers have been created.
    func connectWatchers() {
        for index in 0..<WatchScaleBench.connections {
            let lane = LoopConnection(LoadConnection(port: port, index: index, owner: self, streams: 1), loop)
            lanes.append(lane)
            watch(lane)
            // Connect sequentially, so that no server has to refuse a connection.
            run { [unowned self] in created == lanes.count * WatchScaleBench.watchers }
        }
        lanes.append(LoopConnection(LoadConnection(port: port, index: lanes.count, owner: self), loop))
    }

    private func watch(_ lane: LoopConnection) {
        var stream: Int32?
        for watcher in 0..<WatchScaleBench.watchers {
            let wanted = WatchScaleBench.wanted(lane.connection.index, watcher)
            var request = WatchCreateRequest(key: WatchScaleBench.key(wanted.lowerBound), watchId: Int64(watcher + 1))
            if wanted.count > 1 { request.rangeEnd = WatchScaleBench.key(wanted.upperBound) }
            let message = WatchRequest(requestUnion: .createRequest(request)).encoded()
            if let stream {
                lane.connection.send(stream, message, now: 0)
            } else {
                stream = lane.connection.open(
                    LoadMethod("/etcdserverpb.Watch/Watch"), message, now: 0, ends: false, keepsMessages: true)
            }
        }
        lane.flush()
    }

    /// The numbers of the keys that a watcher wants.
    private static func wanted(_ connection: Int, _ watcher: Int) -> Range<Int> {
        if watcher < keysOfOne {
            let key = connection * keysOfOne + watcher
            return key..<key + 1
        }
        if connection % 100 == 0 { return 0..<keys }
        let first = connection / 10 * keysOfTen
        return first..<first + keysOfTen
    }

    private static func key(_ number: Int) -> [UInt8] { Array("/registry/pods/crowd/\(100_000 + number)".utf8) }

    private static func number(_ key: [UInt8]) -> Int { key.suffix(6).reduce(0) { $0 * 10 + Int($1) - 0x30 } - 100_000 }

    // MARK: Changes

    /// Changes some of the keys, and returns when every watcher has what it should have.
    func change() -> Outcome {
        (outcome, due) = (Outcome(), 0)
        begin = monotonic()
        let end = changes + WatchScaleBench.changesOfRound
        put(from: changes, to: end)
        run { [unowned self] in stored == end && outcome.events >= due }
        for (i, count) in seen.enumerated() {
            let (connection, watcher) = (i / WatchScaleBench.watchers, i % WatchScaleBench.watchers)
            let wanted = changed[WatchScaleBench.wanted(connection, watcher)].reduce(0, +)
            if count != wanted {
                fail("port \(port): watcher \(watcher) of connection \(connection) got \(count) events instead of \(wanted)")
            }
        }
        return outcome
    }

    /// Begins the puts that are due.
    private func put(from first: Int, to end: Int) {
        let now = monotonic()
        let lane = lanes[WatchScaleBench.connections]
        while changes < end {
            let begins = begin + UInt64(Double(changes - first) * 1e9 / WatchScaleBench.changesPerSecond)
            if begins > now { break }
            // Consecutive puts go to keys that are far apart in the store.
            let number = changes * 7_919 % WatchScaleBench.keys
            let message = PutRequest(key: WatchScaleBench.key(number), value: [UInt8](repeating: 0x78, count: 256)).encoded()
            guard lane.connection.open(LoadMethod("/etcdserverpb.KV/Put"), message, now: begins) != nil else { break }
            dueAt[number] = begins
            changed[number] += 1
            // One single-key watcher, ten watchers of all keys, and the range watchers of the key's group of ten connections.
            due += 11 + (number / WatchScaleBench.keysOfTen % 10 == 0 ? 9 : 10)
            changes += 1
        }
        lane.flush()
        if changes < end { loop.schedule(after: 1_000_000) { [unowned self] in put(from: first, to: end) } }
    }

    func message(_ connection: LoadConnection, _ stream: Int32, _ message: UnsafeRawBufferPointer) {
        guard connection.index < WatchScaleBench.connections else { return }
        lastMessageAt = monotonic()
        let response: WatchResponse
        do { response = try WatchResponse(decoding: unsafe message.bytes) } catch { fail("port \(port): \(error)") }
        if response.canceled { fail("port \(port): a watcher is cancelled: \(response.cancelReason)") }
        if response.created { created += 1 }
        let watcher = connection.index * WatchScaleBench.watchers + Int(response.watchId) - 1
        let wanted = WatchScaleBench.wanted(connection.index, Int(response.watchId) - 1)
        for event in response.events {
            guard let pair = event.kv, wanted.contains(WatchScaleBench.number(pair.key)), pair.modRevision > revisions[watcher] else {
                fail("port \(port): watcher \(response.watchId) of connection \(connection.index) gets an event that is not its next one")
            }
            revisions[watcher] = pair.modRevision
            seen[watcher] += 1
            outcome.events += 1
            outcome.latencies.add(lastMessageAt - dueAt[WatchScaleBench.number(pair.key)])
        }
    }

    func ended(_ connection: LoadConnection, _ stream: Int32, ok: Bool, latency: UInt64) {
        guard ok, connection.index == WatchScaleBench.connections else {
            fail("port \(port): call \(stream) of connection \(connection.index) ended")
        }
        stored += 1
    }

    /// Ends all connections.
    func disconnect() {
        for lane in lanes { lane.close() }
        lanes = []
    }
}

extension WatchScaleBench {
    private struct Result {
        var events = 0
        var latencies = Latencies()
        var cpu = 0.0
        var memory = 0.0
    }

    /// Compares two servers, and deletes their data. Without a second server, it only generates the load.
    static func measure(_ covey: MeasuredServer, _ other: MeasuredServer?, rounds: Int, _ report: BenchReport) {
        guard let other else {
            let crowd = WatchScaleBench(port: covey.port)
            crowd.connectWatchers()
            for _ in 0..<rounds { _ = crowd.change() }
            return crowd.disconnect()
        }
        let servers = [covey, other]
        let crowds = servers.map { server in
            server.startEmpty()
            let crowd = WatchScaleBench(port: server.port)
            crowd.connectWatchers()
            return crowd
        }
        var results = [Result(), Result()]
        for _ in 0..<rounds {
            for (i, server) in servers.enumerated() {
                let cpu = server.cpuSeconds
                let outcome = crowds[i].change()
                results[i].cpu += server.cpuSeconds - cpu
                results[i].events += outcome.events
                results[i].latencies.add(outcome.latencies)
                results[i].memory = max(results[i].memory, server.mebibytes("VmRSS"))
            }
        }
        for crowd in crowds { crowd.disconnect() }
        for server in servers { server.startEmpty() }
        func figure(_ name: String, _ unit: String, target: Double? = nil, _ value: (inout Result) -> Double) -> ComparisonRow {
            ComparisonRow(name: name, unit: unit, ours: value(&results[0]), theirs: value(&results[1]), target: target)
        }
        report.add(
            "100,000 watchers on 1,000 connections, 1,000 changes a second, each for some 20 of them",
            [
                figure("p50 of events", "us") { $0.latencies.percentile(0.5) },
                figure("p99 of events", "us") { $0.latencies.percentile(0.99) },
                figure("server CPU per 100,000 events", "s") { $0.cpu * 100_000 / Double($0.events) },
                figure("resident memory", "MiB", target: 3) { $0.memory },
            ])
    }
}
