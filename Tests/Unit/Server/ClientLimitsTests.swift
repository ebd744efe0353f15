import GRPC
import Linux
import Primitives
import Protobuf
import Testing

@testable import API
@testable import Replica

@Suite struct ClientLimitsTests {
    private let second: UInt64 = 1_000_000_000

    @Test func `a client gets its requests and bytes a second, whatever others do`() throws {
        var limits = ClientRateBuckets(try ClientLimitRules(["batch requests=10 bytes=1kB", "* requests=2 reads=1"]))
        func took(_ client: String, _ times: Int, bytes: UInt64 = 0, at now: UInt64) -> Int {
            (0..<times).count { _ in limits.charge(client, bytes: bytes, now: now) == nil }
        }
        #expect(took("batch", 50, at: second) == 10)
        #expect(took("a", 50, at: second) == 2 && took("b", 50, at: second) == 2, "each of the others has its own")
        #expect(took("batch", 50, at: second * 3 / 2) == 5, "half a second later there is half of it")
        // Three seconds' worth of bytes: paid back before anything else.
        #expect(took("batch", 1, bytes: 4_000, at: 10 * second) == 0)
        #expect(took("batch", 1, at: 12 * second) == 0 && took("batch", 1, at: 14 * second) == 1)
        #expect(throws: Never.self) { try limits.admitLargeRead("a", underWay: 0) }
        #expect(throws: GRPCStatus.self) { try limits.admitLargeRead("a", underWay: 1) }
        #expect(throws: Never.self) { try limits.admitLargeRead("batch", underWay: 99) }
    }

    @Test func `a client that retries large writes at once gets its rate`() throws {
        var limits = ClientRateBuckets(try ClientLimitRules(["* bytes=1kB"]))
        let admitted = (0..<UInt64(1_000)).count {
            limits.charge("a", bytes: 2_000, ofRequest: 2_000, now: second + $0 * second / 100) == nil
        }
        #expect(admitted == 6)
    }

    @Test func `large reads are counted through the JSON gateway, and for the keys of a lease`() throws {
        let loop = try EventLoop()
        let member = try LoopbackMember(loop, limits: try ClientLimitRules(["* reads=1"]))
        // More than the socket buffers hold for a client that does not read.
        for number in 0..<24 { member.call(RPC.KV.put, PutRequest(key: [7, UInt8(number)], value: Bytes(repeating: 7, count: 1 << 20))) }
        member.call(RPC.Lease.leaseGrant, LeaseGrantRequest(ttl: 600, id: 7))
        for group in 0...UInt8(LeaseService.listedAtOnceMax / 100) {
            let puts = (0..<100).map { RequestOp(request: .requestPut(PutRequest(key: [9, group, $0], lease: 7))) }
            member.call(RPC.KV.txn, TxnRequest(success: puts))
        }
        let all = #"{"key": "Bw==", "range_end": "CA=="}"#
        member.post("/v3/kv/range", all)
        member.postAndSleep("/v3/kv/range", all)
        member.post("/v3/kv/range", #"{"key": "Bw=="}"#)
        member.post("/v3/kv/range", all)
        member.call(RPC.KV.range, RangeRequest(key: [7], rangeEnd: [8]))
        member.post("/v3/lease/timetolive", #"{"ID": 7, "keys": true}"#)
        member.call(RPC.Lease.leaseTimeToLive, LeaseTimeToLiveRequest(id: 7, keys: true))
        member.run { loop.stop() }
        let refused = member.statuses.dropLast(4).filter { !$0.isOK }
        #expect(refused.isEmpty)
        for status in member.statuses.suffix(4) { #expect(status.message.contains("127.0.0.1 may make 1 large reads at a time")) }
    }

    @Test(arguments: [
        "batch", "requests=1", "batch requests", "batch requests=0", "batch requests=-1", "batch bytes=20Q", "batch speed=1",
        "batch requests=",
    ])
    func `an invalid limit is rejected`(entry: String) {
        #expect(throws: ClientLimitRules.ParseError.self) { try ClientLimitRules([entry]) }
        #expect(throws: ClientLimitRules.ParseError.self) { try ClientLimitRules(["* requests=1", "* bytes=1"]) }
    }

    @Test func `a client over its limit gets a retryable status`() throws {
        let loop = try EventLoop()
        let member = try LoopbackMember(loop, limits: try ClientLimitRules(["127.0.0.1 requests=3"]))
        for _ in 0..<5 { member.call(RPC.KV.put, PutRequest(key: [1])) }
        member.run { loop.stop() }
        #expect(member.statuses.prefix(3).map(\.code) == [.ok, .ok, .ok])
        // The last ones may have come late enough on a slow machine.
        for status in member.statuses where !status.isOK {
            #expect(status.code == .unavailable && status.message.contains("127.0.0.1 may make 3 requests a second"))
        }
        #expect(member.statuses.count == 5)
    }
}
