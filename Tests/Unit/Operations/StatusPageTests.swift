// The status page: who may see it, what a browser receives, and that the browser is notified of each change.

import Crypto
import Digest
import HTTP1
import IO
import InventorySupport
import JSON
import Linux
import Primitives
import TestSupport
import Testing
import Transport

@testable import Console
@testable import Operations
@testable import Rules

@Suite struct StatusPageTests {
    // MARK: Access control

    private func request(_ path: String = "/", host: String = "127.0.0.1:2374", cookie: String? = nil) -> HTTPRequest {
        var request = HTTPRequest(method: "GET", target: path, headers: [(name: "host", value: host)])
        if let cookie { request.headers.append((name: "cookie", value: "a=b; \(cookie)")) }
        return request
    }

    @Test(arguments: ["127.0.0.1:2374", "127.0.0.1", "localhost:2374", "LOCALHOST", "127.3.2.1:1", "[::1]:2374"])
    func `requests for loopback host names are accepted`(host: String) {
        #expect(StatusPageAccess(.thisMachine, port: 2374, now: 0).authorize(request(host: host), PeerIdentity(), now: 0) == .allowed)
    }

    /// Protects against DNS rebinding.
    @Test(arguments: ["evil.example", "evil.example:2374", "127.0.0.1.evil.example", "10.0.0.1:2374", "[::2]:1", "[::1", ""])
    func `requests for other host names are rejected`(host: String) {
        guard
            case .refused(421, _) = StatusPageAccess(.thisMachine, port: 2374, now: 0).authorize(
                request(host: host), PeerIdentity(), now: 0)
        else {
            Issue.record("\(host) was let in")
            return
        }
    }

    @Test func `a link works once, for one browser, and expires`() throws {
        func isRefused(_ verdict: StatusPageAccess.Verdict) -> Bool { if case .refused(403, _) = verdict { true } else { false } }
        let access = StatusPageAccess(.link, port: 7, now: 0), peer = PeerIdentity()
        let address = access.address("127.0.0.1")
        #expect(address.hasPrefix("http://127.0.0.1:7/open?ticket="))
        let link = String(address.dropFirst("http://127.0.0.1:7".count))
        #expect(isRefused(access.authorize(request("/"), peer, now: 1)))
        #expect(isRefused(access.authorize(request("/open?ticket="), peer, now: 1)))
        #expect(isRefused(access.authorize(request("/open"), peer, now: 1)))
        guard case .newSession(let cookie, let token) = access.authorize(request(link), peer, now: 1) else {
            Issue.record("the link does not open")
            return
        }
        let shown = String(cookie.prefix { $0 != ";" })
        #expect(cookie.contains("HttpOnly") && shown.hasPrefix("covey-7="))
        for path in ["/events", "/status.json", "/query/keys"] {
            #expect(isRefused(access.authorize(request(path, cookie: shown), peer, now: 2)), "other ports receive the cookie")
            #expect(isRefused(access.authorize(request("\(path)?token=\(token)"), peer, now: 2)))
        }
        #expect(access.authorize(request("/events?token=\(token)", cookie: shown), peer, now: 2) == .allowed)
        #expect(isRefused(access.authorize(request(link), peer, now: 2)), "a second browser")
        #expect(isRefused(access.authorize(request("/", cookie: shown + "0"), peer, now: 2)))
        #expect(isRefused(access.authorize(request("/", cookie: "covey-7="), peer, now: 2)))

        let late = StatusPageAccess(.link, port: 7, now: 0)
        let old = String(late.address("127.0.0.1").dropFirst("http://127.0.0.1:7".count))
        #expect(isRefused(late.authorize(request(old), peer, now: 601_000_000_000)))
    }

    // MARK: What a browser gets

    private final class Response: HTTP1ResponseHandler {
        let loop: EventLoop
        private(set) var head: HTTPResponseHead?
        private(set) var text = ""
        private(set) var failure: HTTPClientError?
        var hasEnough: (String) -> Bool = { _ in false }
        var onChunk: (String) -> Void = { _ in }

        init(_ loop: EventLoop) { self.loop = loop }

        func head(_ head: HTTPResponseHead) { self.head = head }
        func body(_ bytes: RawSpan) {
            var chunk: [UInt8] = []
            chunk.append(bytes)
            text += String(decoding: chunk, as: UTF8.self)
            onChunk(text)
            if hasEnough(text) { loop.stop() }
        }
        func ended() { loop.stop() }
        func failed(_ error: HTTPClientError) {
            failure = error
            loop.stop()
        }
    }

    private final class Place {
        let loop: EventLoop
        let page: StatusPageServer
        let client: HTTP1Client
        let origin: HTTPOrigin

        init() throws {
            let loop = try EventLoop()
            let address = try SocketAddress.resolve(host: "127.0.0.1", port: "0", passive: true)[0]
            page = StatusPageServer(loop)
            let place = try page.listen(address, .thisMachine).address("127.0.0.1")
            client = HTTP1Client(loop: loop, tls: nil, resolver: DNSResolver(loop))
            origin = HTTPOrigin(isTLS: false, host: "127.0.0.1", port: String(place.dropLast().split(separator: ":")[2]))
            self.loop = loop
        }

        func get(
            _ path: String, method: String = "GET", until hasEnough: @escaping (String) -> Bool = { _ in false },
            onChunk: @escaping (String) -> Void = { _ in }
        ) -> Response {
            let response = Response(loop)
            response.hasEnough = hasEnough
            response.onChunk = onChunk
            var request = HTTP1ClientRequest(method, path)
            request.timeout = 60_000_000_000
            let call = client.send(request, to: origin, response)
            loop.run()
            call.cancel()
            return response
        }
    }

    @Test func `the page is self-contained, and its security policy allows only its own script and style`() throws {
        let response = try Place().get("/")
        let policy = try #require(response.head?.fields["content-security-policy"])
        #expect(response.head?.status == 200 && policy.hasPrefix("default-src 'none';") && !policy.contains("unsafe"))
        for tag in ["style", "script"] {
            let start = try #require(response.text.firstRange(of: "<\(tag)>")),
                end = try #require(response.text.firstRange(of: "</\(tag)>"))
            let inside = Array(response.text[start.upperBound..<end.lowerBound].utf8)
            #expect(inside.count > 1000 && policy.contains("\(tag)-src 'sha256-\(Base64.encode(SHA256Digest.hash(inside)))'"))
        }
        for outside in ["src=\"http", "href=\"http", "@import", "url(http"] { #expect(!response.text.contains(outside)) }
    }

    @Test func `the page is read-only`() throws {
        let place = try Place()
        #expect(place.get("/", method: "POST").head?.status == 405)
        #expect(place.get("/other").head?.status == 404)
        #expect(place.get("/status.json").text == "{\"clusters\":[]}")
    }

    @Test func `a client receives the current state and then each change`() throws {
        let place = try Place()
        let inventory = try inventory("metadata: {name: main}\nspec:\n  hosts: {kv1: 10.0.0.1}\n")
        func document(_ reason: String) -> StatusPageModel {
            var report = ClusterReport(inventory, nil, [:], certificates: nil)
            report.symptoms = [Symptom(.agentUnreachable, .degraded, reason)]
            return StatusPageModel(report, source: "a test")
        }
        place.page.show([document("first </script><b>")])
        #expect(!place.page.isWatched)
        var wasWatched = false
        let response = place.get(
            "/events", until: { $0.contains("\"second\"") && $0.contains("event: point") && $0.hasSuffix("\n\n") },
            onChunk: { text in
                guard !wasWatched, text.contains("first") else { return }
                wasWatched = place.page.isWatched
                place.page.show([document("second")])
                if let point = ClusterRates(["kv1": Self.rates], time: 1_800_000_000) { place.page.add(["kv1": point]) }
            })
        #expect(response.head?.fields["content-type"] == "text/event-stream; charset=utf-8" && wasWatched)
        let events = response.text.split(separator: "\n\n").map { $0.split(separator: "\n", maxSplits: 1) }
        #expect(events.map(\.[0]) == ["event: state", "event: state", "event: point"], "\(response.text)")
        for event in events { _ = try JSONValue(parsing: String(event[1].dropFirst("data: ".count))) }
        let point = try JSONValue(parsing: String(try #require(events.last)[1].dropFirst("data: ".count)))
        #expect(ConsoleHistory(.object([.init("plots", point)])).plots["kv1"]?.map(\.writes) == [12.5])
        place.page.stop()
    }

    @Test func `a page without a link runs no query, even with a handler`() throws {
        let place = try Place()
        place.page.queryHandler = { _ in .null }
        #expect(place.get("/query/keys").head?.status == 403)
    }

    @Test func `the timeline has each change once, also after a restart, and is bounded`() throws {
        var report = ClusterReport(try inventory("metadata: {name: main}\nspec:\n  hosts: {kv1: 10.0.0.1}\n"), nil, [:], certificates: nil)
        let lock = try JSONValue(parsing: #"{"time":1,"op":"a","kind":"restart","who":"ann","step":"lock","phase":"done"}"#)
        var timeline = EventTimeline()
        timeline.record(report, audit: [lock, lock], time: 2)
        #expect(timeline.events.filter { $0.time == 1 }.map(\.text) == [#"Operation "restart" started by ann"#])
        var restarted = EventTimeline(timeline.json)
        restarted.record(report, audit: [lock], time: 3)
        #expect(restarted == timeline)
        for term in 3...400 {
            (report.leader, report.term) = ("kv1", UInt64(term))
            timeline.record(report, audit: [lock], time: Int64(term))
        }
        #expect(timeline.events.count == EventTimeline.eventsMax && timeline.events.allSatisfy { $0.time > 1 })
    }

    @Test func `the timeline names the cause of a change, and its end`() throws {
        var report = ClusterReport(try inventory("metadata: {name: main}\nspec:\n  hosts: {kv1: 10.0.0.1}\n"), nil, [:], certificates: nil)
        var timeline = EventTimeline()
        for (time, text) in ["no agent for 1 s", "no agent for 2 s", nil, nil].enumerated() {
            report.symptoms = text.map { [Symptom(.agentUnreachable, on: "kv1", .degraded, $0)] } ?? []
            timeline.record(report, audit: [], time: Int64(time))
        }
        #expect(timeline.events.filter { $0.subject.hasSuffix(" kv1") }.map(\.text) == ["no agent for 1 s", "Resolved: no agent for 1 s"])
    }

    // MARK: Numbers

    private static let rates: MemberRates = {
        guard let before = MemberCounters(page(puts: 100, syncs: 10)), let now = MemberCounters(page(puts: 150, syncs: 110)),
            let rates = MemberRates(before, now, seconds: 4)
        else { fatalError("no page") }
        return rates
    }()

    private static func page(puts: Int, syncs: Int) -> [UInt8] {
        Array(
            """
            # HELP etcd_mvcc_put_total x
            etcd_server_has_leader 1
            etcd_mvcc_put_total \(puts)
            etcd_mvcc_range_total 7
            etcd_mvcc_db_total_size_in_use_in_bytes 1.048576e+06
            etcd_disk_wal_fsync_duration_seconds_bucket{le="0.001"} 0
            etcd_disk_wal_fsync_duration_seconds_bucket{le="0.002"} \(syncs)
            etcd_disk_wal_fsync_duration_seconds_bucket{le="+Inf"} \(syncs)
            etcd_server_request_duration_seconds_bucket{type="Put",success="true",le="0.01"} \(puts)
            etcd_server_request_duration_seconds_bucket{type="Put",success="true",le="+Inf"} \(puts)

            """.utf8)
    }

    @Test func `rates are computed from two samples of a member`() throws {
        #expect(Self.rates.writes == 12.5 && Self.rates.reads == 0 && Self.rates.storeBytes == 1_048_576)
        let sync = try #require(Self.rates.syncTime), write = try #require(Self.rates.writeTime)
        #expect(abs(sync - 0.00199) < 1e-9 && abs(write - 0.0099) < 1e-9)
        #expect(MemberCounters(Array("<html>\n".utf8)) == nil)
        var watch = RateTracker()
        let (more, fewer) = (
            try #require(MemberCounters(Self.page(puts: 9, syncs: 9))), try #require(MemberCounters(Self.page(puts: 3, syncs: 3)))
        )
        #expect(watch.record(["a": more], at: 0) == [:])
        #expect(watch.record(["a": fewer], at: 1_000_000_000) == [:], "it was started again")
        #expect(watch.record(["a": more], at: 3_000_000_000)["a"]?.writes == 3)
    }

    /// As in a member's output, quotes and backslashes are escaped with a backslash.
    @Test func `prefixes are sorted by growth, using the member that has seen the most`() throws {
        func counts(_ lines: String) throws -> MemberCounters {
            try #require(MemberCounters(Self.page(puts: 1, syncs: 1) + Array(lines.utf8)))
        }
        let old = try counts(
            #"""
            covey_prefix_written_bytes{prefix="/a/"} 6.5536e+06
            covey_prefix_written_bytes{prefix="/b\\x00\"/"} 65536
            covey_prefix_written_bytes{prefix=""} 131072
            covey_prefix_growth_bytes{prefix="/a/"} -131072
            covey_prefix_growth_bytes{prefix=""} 65536
            covey_prefix_growth_bytes{prefix="/torn

            """#)
        let young = try counts("covey_prefix_written_bytes{prefix=\"/a/\"} 65536\n")
        #expect(
            TopPrefix.busiest(["kv1": young, "kv2": old, "kv3": young]) == [
                TopPrefix("", writtenBytes: 131_072, growthBytes: 65_536), TopPrefix(#"/b\x00"/"#, writtenBytes: 65_536),
                TopPrefix("/a/", writtenBytes: 6_553_600, growthBytes: -131_072),
            ])
    }

    @Test func `with authentication on, a page without credentials shows no prefixes and says why`() throws {
        func counts(auth: Int) throws -> [String: MemberCounters] {
            let lines = "covey_auth_enabled \(auth)\ncovey_prefix_written_bytes{prefix=\"/secret/\"} 65536\n"
            return ["kv1": try #require(MemberCounters(Self.page(puts: 1, syncs: 1) + Array(lines.utf8)))]
        }
        let inventory = try inventory("metadata: {name: main}\nspec:\n  hosts: {kv1: 10.0.0.1}\n")
        var document = StatusPageModel(ClusterReport(inventory, nil, [:], certificates: nil), source: "a test")
        for (auth, isAnonymous, isShown) in [(0, true, true), (1, false, true), (1, true, false)] {
            document.setPrefixes(from: try counts(auth: auth), isAnonymous: isAnonymous)
            #expect(document.prefixes.isEmpty != isShown && (document.prefixesNotice == nil) == isShown)
        }
    }

    @Test func `the metrics history is reloaded without torn records`() throws {
        let directory = temporaryDirectory("pace"), now: Int64 = 1_800_000_000
        defer { _ = Subprocess.run("/bin/rm", ["-rf", directory]) }
        let file = PlotHistoryFile(directory + "/pace")
        #expect(file.read(now: now) == [])
        let points = try (0..<5_000).map { try #require(ClusterRates(["kv1": Self.rates], time: now - Int64(4_999 - $0) * 20)) }
        for point in points { file.add(point) }
        #expect(file.read(now: now) == Array(points.suffix(PlotHistoryFile.pointsShown)))
        var bytes = try FileSystem.read(file.path)
        #expect(bytes.count == 86_400 / 20 * ClusterRates.recordBytes, "it does not grow")
        let place = Int(now / 20 % (86_400 / 20)) * ClusterRates.recordBytes
        bytes[place + 5] ^= 1
        try FileSystem.write(bytes, to: file.path, mode: 0o600)
        #expect(file.read(now: now) == Array(points.suffix(PlotHistoryFile.pointsShown).dropLast()))
    }
}
