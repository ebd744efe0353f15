// Requests a peer's time every four seconds, to measure the round trip and the clock drift. The results are used only for metrics and
// warnings.

import HTTP1
import Linux
import Primitives
import Transport

final class PeerProber: HTTP1ResponseHandler {
    static let interval: UInt64 = 4_000_000_000
    static let driftMax: Int64 = 1_000_000_000
    private static let warningInterval: UInt64 = 30_000_000_000

    /// Unowned: the peer holds this object, and stops it before the transport releases the peer. No callback uses the peer after that.
    private unowned let peer: Peer
    private var call: HTTP1ClientCall?
    private var timer: TimerID?
    private var sentAt: UInt64 = 0
    private var text: Bytes = []
    private var warnedAt: UInt64 = 0
    private(set) var roundTrip: UInt64?
    /// How far the member's clock is ahead of this one.
    private(set) var clockAhead: Int64?

    init(_ peer: Peer) {
        self.peer = peer
        schedule()
    }

    private func schedule() {
        timer = peer.transport.loop.schedule(after: PeerProber.interval) { [weak self] in self?.probe() }
    }

    private func probe() {
        schedule()
        guard call == nil, let origin = peer.urls.current else { return }
        var request = HTTP1ClientRequest("GET", "/raft/probing")
        request.timeout = PeerProber.interval
        text = []
        sentAt = Clock.monotonic()
        call = peer.transport.client.send(request, to: origin, self)
    }

    func stop() {
        call?.cancel()
        if let timer { peer.transport.loop.cancel(timer) }
    }

    func head(_ head: HTTPResponseHead) {}
    func body(_ bytes: RawSpan) { if text.count < 4096 { text.append(bytes) } }

    func ended() {
        call = nil
        let trip = Clock.monotonic() - sentAt
        roundTrip = trip
        peer.counters?.roundTrip.observe(nanoseconds: trip)
        guard let theirs = ProbeResponse.time(String(decoding: text, as: UTF8.self)) else { return }
        let ahead = theirs - Int64(Clock.wall()) + Int64(trip / 2)
        clockAhead = ahead
        let now = peer.transport.loop.now
        if abs(ahead) > PeerProber.driftMax, warnedAt == 0 || now > warnedAt + PeerProber.warningInterval {
            warnedAt = now
            peer.transport.logRateLimited("prober found high clock drift: \(ahead / 1_000_000) ms", peer.id)
        }
    }

    func failed(_ error: HTTPClientError) {
        call = nil
        peer.transport.logRateLimited("prober detected unhealthy status: \(error)", peer.id)
    }
}

/// The body of a /raft/probing response: `{"OK":true,"Now":"2026-11-21T02:22:29.679231598Z"}` and a newline.
package enum ProbeResponse {
    package static func encode(_ wall: UInt64) -> Bytes {
        Bytes("{\"OK\":true,\"Now\":\"\(ProbeTimestamp.text(wall))\"}\n".utf8)
    }

    /// The time in a response, in nanoseconds since 1970.
    package static func time(_ response: String) -> Int64? {
        let mark = "\"Now\":\""
        guard let start = response.indices.first(where: { response[$0...].hasPrefix(mark) }) else { return nil }
        return ProbeTimestamp.parse(response[start...].dropFirst(mark.count).prefix { $0 != "\"" })
    }
}

/// Parses RFC 3339 times as Go writes them, with any number of digits in the fraction of the second.
package enum ProbeTimestamp {
    package static func text(_ nanoseconds: UInt64) -> String {
        var fraction = String(nanoseconds % 1_000_000_000)
        fraction = String(repeating: "0", count: 9 - fraction.count) + fraction
        while fraction.hasSuffix("0") { fraction.removeLast() }
        return "\(CivilTime(Int64(nanoseconds / 1_000_000_000)).text)\(fraction.isEmpty ? "" : ".")\(fraction)Z"
    }

    /// Also accepts times with an offset, which members in a local time zone write.
    package static func parse(_ text: Substring) -> Int64? {
        let parts = text.split(separator: "T")
        guard parts.count == 2 else { return nil }
        let date = parts[0].split(separator: "-").compactMap { Int($0) }
        let clockText = parts[1].prefix { $0 != "Z" && $0 != "+" && $0 != "-" && $0 != "." }
        let clock = clockText.split(separator: ":").compactMap { Int($0) }
        guard date.count == 3, clock.count == 3, date[0] <= CivilTime.lastYearInNanoseconds,
            let time = CivilTime(year: date[0], month: date[1], day: date[2], hour: clock[0], minute: clock[1], second: clock[2])
        else { return nil }
        var rest = parts[1].dropFirst(clockText.count)
        var nanoseconds: Int64 = 0
        if rest.first == "." {
            let digits = rest.dropFirst().prefix { $0.isNumber }
            nanoseconds = Int64((digits + "000000000").prefix(9)) ?? 0
            rest = rest.dropFirst(1 + digits.count)
        }
        var offset = 0
        if let sign = rest.first, sign != "Z" {
            let zone = rest.dropFirst().split(separator: ":").compactMap { Int($0) }
            guard zone.count == 2, zone.allSatisfy((0..<60).contains) else { return nil }
            offset = (zone[0] * 3600 + zone[1] * 60) * (sign == "-" ? -1 : 1)
        }
        return (time.unixSeconds - Int64(offset)) * 1_000_000_000 + nanoseconds
    }
}
