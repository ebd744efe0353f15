// `covey top`: shows how busy the members are, live on a terminal, or once as plain text without one.

import CLI
import Console
import CoveyClient
import Glibc
import IO
import Inventory
import JSON
import Linux
import Operations
import Primitives
import Rules

extension Subcommand {
    static let top = Subcommand.local(
        Command(
            "top", CommonOptions.inventory, "show the members' load, live",
            description: """
                Shows writes and reads per second, p99 write and WAL fsync latency, slow requests, each member's resource usage, the
                prefixes that were written and grew most in the last hour, and the busiest clients. Refreshes on a terminal until
                you press q, and prints once when piped.
                """,
            options: [
                CommonOptions.localFile, CommonOptions.state,
                Option("interval", .duration, default: "2s", "Time between two samples."),
                Option(
                    "keys", .bool,
                    "Also show which prefixes change most. This watches all keys, which costs a member as much as any watcher."),
            ]), printsWarnings: false
    ) { file, values in
        let interval = values.duration("interval")
        guard interval >= GoDuration.second / 10, interval <= 60 * GoDuration.second else {
            TerminalOutput.problem("--interval must be between 100ms and 1m", of: "top")
            return 2
        }
        let observer: ClusterObserver
        do throws(OperationError) {
            observer = ClusterObserver(file, try StateDirectory(values.text("state-dir"), of: file.inventory))
        } catch {
            return CommandFailure.reportReading(error, of: "top")
        }
        return TopCommand(
            observer: observer, asJSON: values.asJSON,
            interval: .nanoseconds(interval),
            countsKeys: values.bool("keys")
        ).run()
    }
}

private struct TopCommand {
    let observer: ClusterObserver
    let asJSON: Bool
    let interval: Duration
    let countsKeys: Bool

    func run() -> Int32 {
        do {
            try observer.prepare()
            let loop = try EventLoop()
            let isLive = StandardStreams.isTerminal(STDOUT_FILENO) && !asJSON
            // Must come before any thread is created, because threads inherit the blocked signals.
            let signals = isLive ? try SignalHandler(loop) { _ in loop.stop() } : nil
            let (stop, bound) = (loop.mailbox, EventLoopBound(loop))
            let keys = isLive ? QuitKey { stop.post { bound.value.stop() } } : nil
            defer { keys?.restoreTerminal() }
            let memberHTTP = try observer.httpClient(on: loop)
            let reader = try observer.reader()
            let changes = countsKeys ? try KeyChangeCounter(observer) : nil
            let (command, mailbox, outcome) = (self, loop.mailbox, Outcome(loop))
            Task {
                do throws(OperationError) {
                    try await command.show(isLive: isLive, memberHTTP, reader, changes)
                } catch {
                    let code = CommandFailure.reportReading(error, of: "top")
                    mailbox.post { outcome.code = code }
                }
                mailbox.post { outcome.loop.stop() }
            }
            loop.run()
            memberHTTP.stop()
            _ = consume signals
            return outcome.code
        } catch {
            return CommandFailure.reportReading(error, of: "top")
        }
    }

    /// The first sample is only the baseline for the rates.
    private func show(isLive: Bool, _ memberHTTP: MemberHTTPClient, _ reader: ClusterReader?, _ changes: KeyChangeCounter?)
        async throws(OperationError)
    {
        var (watch, memory) = (RateTracker(), LastKnownStatus())
        _ = watch.record(await MetricsSampler.scrape(observer.file.inventory.hosts, memberHTTP), at: Clock.monotonic())
        _ = await Self.clients(observer.file.inventory.hosts, memberHTTP)
        try await changes?.begin()
        repeat {
            // Only the end of the process cancels this.
            try? await Task.sleep(for: interval)
            async let counts = MetricsSampler.scrape(observer.file.inventory.hosts, memberHTTP)
            async let clients = Self.clients(observer.file.inventory.hosts, memberHTTP)
            let report = try await observer.observe(reader, &memory)
            let counters = await counts
            let rates = watch.record(counters, at: Clock.monotonic())
            var table = TopTable(report: report, rates: rates, prefixes: changes?.takeRates(at: Clock.monotonic()), clients: await clients)
            table.busy = TopPrefix.busiest(counters)
            table.busyNotice = TopPrefix.notice(counters)
            if asJSON {
                TerminalOutput.document(table.json)
            } else {
                // Control characters from hosts and keys must not reach the terminal.
                let text = (isLive ? "\u{1b}[H\u{1b}[2J" : "") + TerminalOutput.styled(table.text)
                guard StandardStreams.write(STDOUT_FILENO, Array(text.utf8)) else { return }
            }
        } while isLive
    }

    /// Only Covey members report their clients, and only to an operator.
    private static func clients(_ hosts: [Inventory.Host], _ memberHTTP: MemberHTTPClient) async -> [TopClients.Client] {
        var busy = TopClients()
        let pages = await hosts.concurrentMap { host -> JSONValue? in
            guard case .success(let page) = await memberHTTP.send(host.address, host.clientPort, TopClients.path), page.status == 200
            else {
                return nil
            }
            return try? JSONValue(parsing: page.body)
        }
        for case let page? in pages { busy.add(page) }
        return busy.busiest(10)
    }

    // Used on the loop's thread only.
    private final class Outcome: @unchecked Sendable {
        let loop: EventLoop
        var code: Int32 = 0
        init(_ loop: EventLoop) { self.loop = loop }
    }
}

/// Counts changes by key prefix, by watching all keys.
private final class KeyChangeCounter: Sendable {
    private static let shown = 10
    /// With more prefixes than this, the others are counted together.
    private static let prefixesMax = 10_000
    private static let depth = 2

    private struct Counts: Sendable {
        var byPrefix: [String: Int] = [:]
        var since = Clock.monotonic()
    }

    private let client: Client
    private let counts = Mutex(Counts())

    init(_ clusterObserver: ClusterObserver) throws(ClientError) {
        var configuration = ClientConfiguration(endpoints: clusterObserver.endpoints)
        configuration.tls = clusterObserver.credentials.tls
        client = try Client(configuration)
    }

    func begin() async throws(OperationError) {
        let watch: Watch
        do throws(ClientError) { watch = try await client.watch(.all) } catch {
            throw OperationError(.failed, text: "cannot watch the keys: \(error)")
        }
        Task {
            // The watch continues elsewhere by itself. When it ends for good, there is nothing more to count.
            while let event = try? await watch.next() {
                if case .changes(let changes) = event { count(changes) }
            }
        }
    }

    private func count(_ changes: [KeyChange]) {
        counts.withLock { counts in
            for change in changes {
                let prefix = Self.prefix(change.key.bytes)
                let isKnown = counts.byPrefix[prefix] != nil || counts.byPrefix.count < Self.prefixesMax
                counts.byPrefix[isKnown ? prefix : "(others)", default: 0] += 1
            }
        }
    }

    /// The prefix of a key: `/registry/pods/` for `/registry/pods/default/web`. A key without slashes is its own prefix.
    private static func prefix(_ key: [UInt8]) -> String {
        var (end, parts) = (key.startIndex, 0)
        for place in key.indices.dropFirst() where key[place] == UInt8(ascii: "/") {
            (end, parts) = (place + 1, parts + 1)
            if parts == depth { break }
        }
        return String(decoding: end == 0 ? key[...] : key[..<end], as: UTF8.self)
    }

    /// Returns the rates since the last call.
    func takeRates(at now: UInt64) -> [(prefix: String, rate: Double)] {
        let taken = counts.withLock { counts in
            defer { counts = Counts(since: now) }
            return counts
        }
        let seconds = max(0.001, Double(now &- taken.since) / 1e9)
        return taken.byPrefix.sorted { ($1.value, $0.key) < ($0.value, $1.key) }.prefix(Self.shown).map {
            ($0.key, Double($0.value) / seconds)
        }
    }
}
