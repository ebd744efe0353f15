import Rules
import Testing

/// A canary on the new release is compared with the members on the old one.
@Suite struct CanaryMonitorTests {
    private typealias Sample = CanaryMonitor.Sample

    /// Samples every second until there is a verdict or `seconds` have passed. `canary` returns the canary's sample for each second.
    private func run(soak: Int64 = 30, seconds: Int64 = 900, hashes: [String: String] = [:], _ canary: (Int64) -> Sample)
        -> (CanaryMonitor.Verdict, Int64)
    {
        var watch = CanaryMonitor("b", soak: soak)
        var verdict = CanaryMonitor.Verdict.shouldContinue(nil)
        for now in 0...seconds {
            let neighbour = Sample(calls: UInt64(now) * 100, delays: Array(repeating: 4_000_000, count: 5))
            verdict = watch.record(["a": neighbour, "b": canary(now), "c": neighbour], hashes: hashes, at: now)
            if case .shouldContinue = verdict { continue }
            return (verdict, now)
        }
        return (verdict, seconds)
    }

    private func quick(_ now: Int64) -> Sample { Sample(calls: UInt64(now) * 100, delays: Array(repeating: 5_000_000, count: 5)) }

    @Test func `a healthy canary passes after the soak period`() {
        let (verdict, at) = run(hashes: ["a": "1f", "b": "1f"], quick)
        #expect(at == 30 && verdict == .passed("p99 5.0 ms on b, 4.0 ms on the other members, hashes equal 31 times"), "\(verdict)")
    }

    @Test func `a canary whose metrics cannot be read does not pass`() {
        func unreadable(during seconds: Range<Int64>) -> (Int64) -> Sample {
            { now in
                // Its failures are old, and must not count as new when the metrics return.
                var sample = seconds.contains(now) ? Sample() : Sample(calls: 1_000 + UInt64(now), failures: 500)
                sample.hasCounts = !seconds.contains(now)
                return sample
            }
        }
        #expect(run(unreadable(during: 0..<900)) == (.rollBack("b has not served its metrics for 60 s"), 60))
        #expect(run(unreadable(during: 0..<40)) == (.passed("b: too few requests to measure latency"), 40))
    }

    @Test func `two exits, a hash mismatch or an alarm cause an immediate rollback`() {
        #expect(run { now in Sample(ends: now < 10 ? 1 : 2) } == (.rollBack("the server of b exited 2 times"), 10))
        #expect(run(hashes: ["a": "1f", "b": "2e", "c": "1f"], quick) == (.rollBack("data hash mismatch: b has 2e, a has 1f"), 0))
        let (verdict, at) = run { now in Sample(alarms: now < 7 ? ["NOSPACE on a"] : ["NOSPACE on a", "CORRUPT on b"]) }
        #expect(verdict == .rollBack("b raised the alarm CORRUPT on b") && at == 7)
    }

    @Test func `high latency causes a rollback only after five minutes`() {
        func slow(until end: Int64) -> (Int64) -> Sample {
            { now in Sample(delays: Array(repeating: now < end ? 7_000_000 : 4_000_000, count: 5)) }
        }
        let (verdict, at) = run(slow(until: .max))
        // Latency is not evaluated until there are fifty requests.
        #expect(at == 309, "\(verdict)")
        guard case .rollBack(let reason) = verdict else { Issue.record("\(verdict)"); return }
        #expect(reason.hasPrefix("p99 7.0 ms on b, 4.0 ms on the other members for 300 s"))
        // The soak period is extended while the canary is slow.
        let (late, end) = run(slow(until: 200))
        guard case .passed = late else { Issue.record("\(late)"); return }
        #expect((200...261).contains(end), "\(end)")
    }

    @Test func `a canary that is down and slow in turn is not observed forever`() {
        // Each outage empties the latency window, and each slow period ends before its limit.
        let (verdict, at) = run(soak: 30, seconds: 2_000) { now in
            Sample(isHealthy: now % 200 < 150, delays: now % 200 < 100 ? Array(repeating: 9_000_000, count: 50) : [])
        }
        #expect(verdict == .rollBack("b is still down or slow after 390 s") && at == 390, "\(verdict) at \(at)")
    }

    @Test func `absurd counters do not overflow`() {
        let line = "grpc_server_handled_total{grpc_code=\"Internal\"} 9e17\n"
        let counts = RPCCallCounts(page: String(repeating: line, count: 30))
        #expect(counts.calls == 1 << 48 && counts.failures == 1 << 48)
        let (verdict, _) = run { now in Sample(calls: UInt64(now), failures: now == 0 ? 0 : 1 << 62) }
        #expect("\(verdict)".contains("100.0 % of all"), "\(verdict)")
    }

    @Test func `a minute without serving, or excess failures, cause a rollback`() {
        #expect(run { Sample(isHealthy: $0 < 20) } == (.rollBack("b has not served for 60 s"), 80))
        #expect(run { _ in Sample(isHealthy: false) } == (.rollBack("b has not served for 120 s"), 120), "startup has a longer limit")
        #expect(run(soak: 10) { Sample(isHealthy: $0 >= 90) }.1 == 100, "the soak period begins when it serves")
        let (verdict, at) = run { now in Sample(calls: UInt64(now) * 100, failures: now < 5 ? 0 : UInt64(now - 4) * 3) }
        #expect(
            at == 8 && verdict == .rollBack("12 calls to b failed in the last minute, 1.5 % of all; on the other members 0.0 %"),
            "\(verdict) \(at)")
        // Requests without a response do not appear in the server's own metrics.
        let (lost, _) = run { _ in Sample(lost: 5) }
        #expect(lost == .rollBack("10 test requests to b failed in the last minute, 100.0 % of all; on the other members 0.0 %"), "\(lost)")
    }
}

@Suite struct CallCountsTests {
    @Test func `counts all calls and server-side failures`() {
        let counts = RPCCallCounts(
            page: """
                # TYPE grpc_server_handled_total counter
                grpc_server_handled_total{grpc_code="OK",grpc_method="Range",grpc_service="etcdserverpb.KV",grpc_type="unary"} 1.5e+06
                grpc_server_handled_total{grpc_code="Canceled",grpc_method="Watch",grpc_service="x",grpc_type="bidi_stream"} 7
                grpc_server_handled_total{grpc_code="Unavailable",grpc_method="Range",grpc_service="x",grpc_type="unary"} 3
                grpc_server_started_total{grpc_method="Range"} 99

                """)
        #expect(counts.calls == 1_500_010 && counts.failures == 3)
    }
}
