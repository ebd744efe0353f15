// Leases: first the single rules, then long random runs against a model that simply scans.

import GRPC
import MVCC
import Primitives
import Testing

@testable import StateMachine

@Suite struct LessorTests {
    private func leader(_ settings: Lessor.Settings = Lessor.Settings()) -> Lessor {
        var lessor = Lessor(settings)
        lessor.promote(now: 0)
        return lessor
    }

    private func grant(_ lessor: inout Lessor, _ id: Int64, _ ttl: Int64, now: Nanoseconds = 0) throws -> Int64 {
        var batch = StoreBatch(number: 1)
        return try lessor.grant(LeaseID(id), ttl: ttl, now: now, into: &batch)
    }

    /// No lease may expire meanwhile. Returns how many slices it took.
    @discardableResult
    private func catchUp(_ lessor: inout Lessor, now: Nanoseconds = 0) -> Int {
        var slices = 0
        while lessor.isBehind {
            #expect(lessor.takeExpired(now: now, max: 1).isEmpty)
            slices += 1
        }
        return slices
    }

    @Test(arguments: [(10, 100, 2), (10, 500, 8), (50, 100, 8), (5, 100, 1), (11, 100, 2)])
    func `the smallest TTL comes from raft's timing`(ticks: Int, heartbeatMilliseconds: Int64, expected: Int64) {
        #expect(Lessor.Settings.minimumTTL(electionTicks: ticks, heartbeat: heartbeatMilliseconds * .millisecond) == expected)
    }

    @Test(arguments: [(100, 100), (1, 2), (0, 2), (-5, 2), (9_000_000_000, 9_000_000_000)] as [(Int64, Int64)])
    func `a grant's TTL`(asked: Int64, granted: Int64) throws {
        var lessor = leader()
        #expect(try grant(&lessor, 7, asked) == granted)
    }

    @Test func `grants that are refused, in the order of the checks`() throws {
        var lessor = leader()
        #expect(throws: EtcdError.leaseNotFound) { try grant(&lessor, 0, 9_000_000_001) }
        _ = try grant(&lessor, 7, 10)
        #expect(throws: EtcdError.leaseTTLTooLarge) { try grant(&lessor, 7, 9_000_000_001) }
        #expect(throws: EtcdError.leaseExists) { try grant(&lessor, 7, 10) }
        #expect(try grant(&lessor, -7, 10) == 10)
    }

    @Test func `a renewal moves the deadline without touching the queue`() throws {
        var lessor = leader()
        _ = try grant(&lessor, 7, 10)
        for second in 1...30 as ClosedRange<Int64> {
            #expect(lessor.renew(LeaseID(7), now: second * .second) == .renewed(ttl: 10, clearCheckpoint: false))
        }
        #expect(lessor.takeExpired(now: 39 * .second, max: 10) == [])
        #expect(lessor.takeExpired(now: 40 * .second, max: 10) == [LeaseID(7)])
        #expect(lessor.renew(LeaseID(7), now: 40 * .second) == .expiring)
        // Offered again when the revoke does not come.
        #expect(lessor.takeExpired(now: 42 * .second, max: 10) == [])
        #expect(lessor.takeExpired(now: 43 * .second, max: 10) == [LeaseID(7)])
        var batch = StoreBatch(number: 1)
        lessor.remove(LeaseID(7), into: &batch)
        #expect(lessor.renew(LeaseID(7), now: 43 * .second) == .unknown)
        #expect(lessor.takeExpired(now: 99 * .second, max: 10) == [])
    }

    @Test func `a lease that reuses an id has its own deadline`() throws {
        var lessor = leader()
        _ = try grant(&lessor, 7, 2)
        var batch = StoreBatch(number: 1)
        lessor.remove(LeaseID(7), into: &batch)
        _ = try grant(&lessor, 7, 100)
        #expect(lessor.takeExpired(now: 99 * .second, max: 10) == [])
        #expect(lessor.takeExpired(now: 100 * .second, max: 10) == [LeaseID(7)])
    }

    @Test func `followers expire nothing and renew nothing`() throws {
        var lessor = Lessor(Lessor.Settings())
        _ = try grant(&lessor, 7, 2)
        #expect(lessor.takeExpired(now: 1000 * .second, max: 10) == [])
        #expect(lessor.renew(LeaseID(7), now: 0) == .notLeader)
        #expect(lessor.timeToLive(LeaseID(7), now: 0)?.remaining == nil)
        lessor.promote(now: 1000 * .second)
        // The full TTL and an election timeout more.
        #expect(lessor.takeExpired(now: 1003 * .second - 1, max: 10) == [])
        #expect(lessor.takeExpired(now: 1003 * .second, max: 10) == [LeaseID(7)])
        lessor.demote()
        #expect(lessor.takeExpired(now: 9000 * .second, max: 10) == [])
    }

    @Test func `the time left, in whole seconds`() throws {
        var lessor = leader()
        _ = try grant(&lessor, 7, 10)
        #expect(lessor.timeToLive(LeaseID(7), now: 1)?.remaining == 9)
        #expect(lessor.timeToLive(LeaseID(7), now: 10 * .second)?.remaining == 0)
        #expect(lessor.timeToLive(LeaseID(7), now: 11 * .second)?.remaining == 0)
        #expect(lessor.timeToLive(LeaseID(8), now: 0) == nil)
    }

    @Test func `the longest leases do not overflow`() throws {
        var lessor = Lessor(Lessor.Settings())
        _ = try grant(&lessor, 7, Lessor.ttlMax)
        lessor.promote(now: 9_000_000_000 * .second)
        #expect(lessor.takeExpired(now: .max - 1, max: 10) == [])
        #expect(lessor.renew(LeaseID(7), now: 10) == .renewed(ttl: Lessor.ttlMax, clearCheckpoint: false))
    }

    @Test func `leases are listed by remaining time on the leader, and by id elsewhere`() throws {
        var lessor = leader()
        for (id, ttl) in [(1, 30), (2, 10), (3, 20)] as [(Int64, Int64)] { _ = try grant(&lessor, id, ttl) }
        #expect(lessor.listing.ids.map(\.rawValue) == [2, 3, 1])
        lessor.demote()
        #expect(lessor.listing.ids.map(\.rawValue) == [1, 2, 3])
    }

    @Test func `no more than 500 leases in half a second, each once`() throws {
        var lessor = leader()
        for id in 1...1200 as ClosedRange<Int64> { _ = try grant(&lessor, id, 2) }
        var seen: [LeaseID] = []
        let start = 2 * .second as Nanoseconds
        for _ in 0..<100 { seen += lessor.takeExpired(now: start, max: 16) }
        #expect(seen.count == 500)
        for _ in 0..<100 { seen += lessor.takeExpired(now: start + 499 * .millisecond, max: 16) }
        #expect(seen.count == 500)
        for _ in 0..<100 { seen += lessor.takeExpired(now: start + 500 * .millisecond, max: 16) }
        for _ in 0..<100 { seen += lessor.takeExpired(now: start + 1000 * .millisecond, max: 16) }
        #expect(seen.count == 1200)
        #expect(Set(seen).count == 1200)
    }

    @Test func `after a promotion, leases with equal deadlines are spread out`() throws {
        var lessor = Lessor(Lessor.Settings())
        for id in 1...5000 as ClosedRange<Int64> { _ = try grant(&lessor, id, id <= 4000 ? 60 : 100) }
        lessor.promote(now: 0)
        catchUp(&lessor)
        var ends: [Nanoseconds] = []
        var now: Nanoseconds = 60 * .second
        while ends.count < 5000 {
            now += 100 * .millisecond
            while true {
                let some = lessor.takeExpired(now: now, max: 1000)
                if some.isEmpty { break }
                for id in some {
                    ends.append(now)
                    var batch = StoreBatch(number: 1)
                    lessor.remove(id, into: &batch)
                }
            }
            if now > 200 * .second { break }
        }
        #expect(ends.count == 5000)
        for i in ends.indices.dropFirst(Lessor.expirationsPerSecondMax) {
            #expect(ends[i] - ends[i - Lessor.expirationsPerSecondMax] >= 900 * .millisecond)
        }
        // The late ones were not held up by the early ones.
        #expect(ends[4999] <= 104 * .second)
    }

    @Test func `many leases are taken over in slices, and are served meanwhile`() throws {
        var lessor = leader()
        var batch = StoreBatch(number: 1)
        for id in 1...5000 as ClosedRange<Int64> { _ = try grant(&lessor, id, 60) }
        lessor.demote()
        let start = 1000 * Nanoseconds.second
        lessor.promote(now: start)
        // The deadlines of the previous leadership have long passed.
        #expect(lessor.timeToLive(LeaseID(5000), now: start)?.remaining == 61)
        #expect(lessor.renew(LeaseID(4999), now: start) == .renewed(ttl: 60, clearCheckpoint: false))
        // Revoke one lease that is listed already and one that is not, so that new leases reuse their slots.
        for (old, new) in [(1, 6001), (4998, 6002)] as [(Int64, Int64)] {
            lessor.remove(LeaseID(old), into: &batch)
            _ = try grant(&lessor, new, 10, now: start)
        }
        #expect(lessor.listing.ids.prefix(4).map(\.rawValue) == [6001, 6002, 4999, 2])
        #expect(catchUp(&lessor, now: start) >= 5000 / LeaderChangeLeaseScheduler.stepLeases)

        var ends: [Int64: Int64] = [:]
        for half in 0...140 as ClosedRange<Int64> {
            for id in lessor.takeExpired(now: start + half * 500 * .millisecond, max: 1000) {
                #expect(ends.updateValue(half / 2, forKey: id.rawValue) == nil, "lease \(id) is scheduled once")
                lessor.remove(id, into: &batch)
            }
        }
        #expect(lessor.count == 0)
        #expect([6001, 6002, 4999].map { ends.removeValue(forKey: $0) } == [10, 10, 60])
        #expect(ends.values.min() == 61)
    }

    @Test func `leases renewed together are skipped in slices, and an expired one after them is found`() throws {
        var lessor = leader()
        for id in 1...5000 as ClosedRange<Int64> {
            _ = try grant(&lessor, id, 10)
            _ = lessor.renew(LeaseID(id), now: 9 * .second)
        }
        _ = try grant(&lessor, 5001, 11)
        var calls = [lessor.takeExpired(now: 11 * .second, max: 64)]
        while lessor.isBehind { calls.append(lessor.takeExpired(now: 11 * .second, max: 64)) }
        #expect(calls.count > 5000 / Lessor.skippedEntriesMax)
        #expect(calls.flatMap { $0 } == [LeaseID(5001)])
    }

    @Test func `an interrupted takeover does not affect the next leadership`() throws {
        var lessor = Lessor(Lessor.Settings())
        for id in 1...700 as ClosedRange<Int64> { _ = try grant(&lessor, id, 60) }
        lessor.promote(now: 0)
        for _ in 0..<2 { #expect(lessor.takeExpired(now: 0, max: 1).isEmpty) }
        #expect(lessor.isBehind)
        lessor.demote()
        #expect(!lessor.isBehind)
        lessor.promote(now: 100 * .second)
        catchUp(&lessor, now: 160 * .second)
        let ended = [161, 162].flatMap { lessor.takeExpired(now: $0 * .second, max: 1000) }
        #expect(ended.map(\.rawValue).sorted() == Array(1...700))
    }

    @Test func `checkpoints: which leases are due, once per interval, at most a thousand`() throws {
        var settings = Lessor.Settings()
        settings.checkpoints = true
        var lessor = leader(settings)
        for id in 1...1500 as ClosedRange<Int64> { _ = try grant(&lessor, id, 1000) }
        _ = try grant(&lessor, 5000, 300)
        #expect(lessor.takeCheckpoints(now: 299 * .second).isEmpty)
        let first = lessor.takeCheckpoints(now: 300 * .second)
        let second = lessor.takeCheckpoints(now: 300 * .second)
        #expect(first.count == 1000 && second.count == 500)
        #expect(first.allSatisfy { $0.remainingTTL == 700 })
        #expect(lessor.takeCheckpoints(now: 301 * .second).isEmpty)
        var batch = StoreBatch(number: 1)
        for (id, remaining) in first + second {
            lessor.checkpoint(id, remainingTTL: remaining, now: 300 * .second, into: &batch)
        }
        #expect(lessor.takeCheckpoints(now: 600 * .second).count == 1000)
        // The leader changes: what is left counts, not the full time.
        lessor.demote()
        lessor.promote(now: 0)
        #expect(lessor.timeToLive(LeaseID(1), now: 0)?.remaining == 701)
        #expect(lessor.renew(LeaseID(1), now: 0) == .renewed(ttl: 1000, clearCheckpoint: true))
        #expect(lessor.renew(LeaseID(1), now: 0) == .renewed(ttl: 1000, clearCheckpoint: false))
    }

    @Test func `a former leader takes no checkpoints`() throws {
        var settings = Lessor.Settings()
        settings.checkpoints = true
        var lessor = leader(settings)
        _ = try grant(&lessor, 1, 1000)
        lessor.demote()
        var batch = StoreBatch(number: 1)
        lessor.checkpoint(LeaseID(1), remainingTTL: 900, now: 100 * .second, into: &batch)
        #expect(lessor.takeCheckpoints(now: 800 * .second).isEmpty)
    }

    @Test func `keys belong to one lease, the last they were written with`() throws {
        var lessor = leader()
        _ = try grant(&lessor, 1, 10)
        _ = try grant(&lessor, 2, 10)
        lessor.setLease(of: bytes("b").rawSpan, to: LeaseID(1))
        lessor.setLease(of: bytes("a").rawSpan, to: LeaseID(1))
        lessor.setLease(of: bytes("a").rawSpan, to: LeaseID(1))
        #expect(lessor.sortedKeys(of: LeaseID(1)) == [bytes("a"), bytes("b")])
        lessor.setLease(of: bytes("a").rawSpan, to: LeaseID(2))
        #expect(lessor.sortedKeys(of: LeaseID(1)) == [bytes("b")])
        lessor.setLease(of: bytes("a").rawSpan, to: .none)
        #expect(lessor.sortedKeys(of: LeaseID(2)) == [])
        #expect(lessor.lease(of: bytes("b")) == LeaseID(1))
        #expect(lessor.sortedKeys(of: LeaseID(3)) == nil)
    }

    @Test func `leases survive a restart as they were granted`() throws {
        let store = InMemoryStore()
        var batch = StoreBatch(number: 1)
        var settings = Lessor.Settings()
        settings.persistCheckpoints = true
        var lessor = Lessor(settings)
        _ = try lessor.grant(LeaseID(7), ttl: 100, now: 0, into: &batch)
        _ = try lessor.grant(LeaseID(-9), ttl: 5, now: 0, into: &batch)
        _ = try lessor.grant(LeaseID(8), ttl: 5, now: 0, into: &batch)
        lessor.checkpoint(LeaseID(7), remainingTTL: 40, now: 0, into: &batch)
        lessor.remove(LeaseID(8), into: &batch)
        store.submit(batch)
        settings.minimumTTL = 6
        var restored = Lessor(settings)
        try restored.restore(store.view())
        #expect(restored.listing.ids.map(\.rawValue) == [-9, 7])
        restored.promote(now: 0)
        #expect(restored.timeToLive(LeaseID(7), now: 0)! == (granted: 100, remaining: 41))
        #expect(restored.timeToLive(LeaseID(-9), now: 0)! == (granted: 6, remaining: 7))
    }

    @Test func `a renewal clears a stored checkpoint although checkpoints are off`() throws {
        let (store, id) = (InMemoryStore(), LeaseID(7))
        var settings = Lessor.Settings()
        settings.persistCheckpoints = true
        var lessor = Lessor(settings)
        func restart(after batch: StoreBatch) throws {
            store.submit(batch)
            lessor = Lessor(Lessor.Settings())
            try lessor.restore(store.view())
            lessor.promote(now: 0)
        }
        var batch = StoreBatch(number: 1)
        _ = try lessor.grant(id, ttl: 100, now: 0, into: &batch)
        lessor.checkpoint(id, remainingTTL: 40, now: 0, into: &batch)
        try restart(after: batch)
        #expect(lessor.renew(id, now: 0) == .renewed(ttl: 100, clearCheckpoint: true))
        batch = StoreBatch(number: 2)
        lessor.checkpoint(id, remainingTTL: 0, now: 0, into: &batch)
        try restart(after: batch)
        #expect(lessor.timeToLive(id, now: 0)?.remaining == 101)
    }

    /// A scan over a plain dictionary.
    private struct Model {
        var deadlines: [Int64: Nanoseconds] = [:]
        var ttls: [Int64: Int64] = [:]
        var retries: [Int64: Nanoseconds] = [:]
    }

    @Test(arguments: 1...20 as ClosedRange<UInt64>)
    func `random operations agree with the model`(seed: UInt64) throws {
        var random = SeededRandom(seed: seed)
        var lessor = leader()
        var model = Model()
        var now: Nanoseconds = 0
        var batch = StoreBatch(number: 1)
        for _ in 0..<2000 {
            now += Nanoseconds.random(in: 0...(800 * .millisecond), using: &random)
            let id = Int64.random(in: 1...40, using: &random)
            switch Int.random(in: 0..<10, using: &random) {
            case 0...2:
                let ttl = Int64.random(in: 2...20, using: &random)
                let isNew = model.ttls[id] == nil
                let granted = try? lessor.grant(LeaseID(id), ttl: ttl, now: now, into: &batch)
                #expect((granted != nil) == isNew, "seed \(seed)")
                if isNew {
                    model.ttls[id] = ttl
                    model.deadlines[id] = now + ttl * .second
                }
            case 3:
                lessor.remove(LeaseID(id), into: &batch)
                model.ttls[id] = nil
                model.deadlines[id] = nil
                model.retries[id] = nil
            case 4...6:
                let result = lessor.renew(LeaseID(id), now: now)
                if let deadline = model.deadlines[id], let ttl = model.ttls[id] {
                    if deadline > now {
                        #expect(result == .renewed(ttl: ttl, clearCheckpoint: false), "seed \(seed)")
                        model.deadlines[id] = now + ttl * .second
                    } else {
                        #expect(result == .expiring, "seed \(seed)")
                    }
                } else {
                    #expect(result == .unknown, "seed \(seed)")
                }
            default:
                let due = Set(
                    model.deadlines.filter { $0.value <= now && (model.retries[$0.key] ?? 0) <= now }.map(\.key))
                let taken = lessor.takeExpired(now: now, max: 100).map(\.rawValue)
                #expect(Set(taken) == due, "seed \(seed)")
                #expect(taken.count == due.count, "seed \(seed)")
                for id in taken { model.retries[id] = now + Lessor.revokeRetry }
            }
            #expect(lessor.count == model.ttls.count, "seed \(seed)")
        }
    }
}
