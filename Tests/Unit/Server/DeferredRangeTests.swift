// Concurrent large ranges.

import CoveyClient
import Linux
import Primitives
import Protobuf
import StateMachine
import Testing

@testable import Replica

@Suite struct DeferredRangeTests {
    @Test func `concurrent large ranges are spread over loop iterations`() throws {
        let loop = try EventLoop()
        let one = try LoopbackMember(loop)
        one.then { member in
            for number in 0..<100 {
                let message = PutRequest(key: [1, UInt8(number)], value: Bytes(repeating: 0x76, count: 8_000)).encoded()
                member.proposals.add(try CheckedPut(message.rawSpan).checked, identity: .anonymous, .discard)
            }
        }
        // Unlike a read, a write waits for the earlier ones.
        one.call(RPC.KV.put, PutRequest(key: [9]))
        one.call(RPC.KV.range, RangeRequest(key: [1], rangeEnd: [2]), atOnce: 12)
        var (most, before) = (0, 0)
        loop.atEndOfIteration {
            let ranges = Int(one.member.state.kv.operations.ranges)
            most = max(most, ranges - before)
            before = ranges
        }
        one.run { loop.stop() }
        #expect(one.statuses.filter { !$0.isOK }.isEmpty)
        #expect(before == 12 && most < 8, "\(most) of \(before) in one iteration")
    }
}
